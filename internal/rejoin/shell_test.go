package rejoin

import (
	"testing"
)

func TestFindUnsetVariable(t *testing.T) {
	for command, want := range map[string]string{
		"cp %p /archive/$NOT_SET/%f":                                      "NOT_SET",
		"$PATH $PGDATA ${NOT_SET}":                                        "NOT_SET",
		`echo "it's $lower" 'x'`:                                          "lower",
		`cp %p "$SET/$NOT_SET/%f"`:                                        "NOT_SET",
		`envdir e sh -c 'cp %p $DIR' \$X "\$Y" $1`:                        "",
		"set -a && . /etc/env && cp %p $DIR":                              "",
		"export $(cat /etc/env); cp %p $DIR":                              "",
		`bash -o pipefail -c 'gzip <%p >/a/$NOT_SET/%f'`:                  "NOT_SET",
		`/bin/sh -ec "cp %p \$NOT_SET/%f"`:                                "NOT_SET",
		`bash -ce 'cp %p /a/$NOT_SET/%f'`:                                 "NOT_SET",
		`bash -c -- 'cp %p /a/$NOT_SET/%f'`:                               "NOT_SET",
		`timeout 9 "sh" -c 'sh -c "cp %p \$NOT_SET"'`:                     "NOT_SET",
		`sh -c 'cp %p /a/%f' && ls | awk '{print $NF}'`:                   "",
		`sh -c "ls | awk '{print \$NF}'"`:                                 "",
		`env DIR=/a sh -c 'cp %p $DIR/%f'`:                                "",
		`export NOT_SET; cp %p $NOT_SET/%f`:                               "NOT_SET",
		`: ${DIR:=/a}; cp %p $DIR/%f # $COMMENT`:                          "",
		"cp %p `echo $NOT_SET`/%f":                                        "NOT_SET",
		`ssh host sh -c 'cat >$DIR/%f' <%p`:                               "",
		`cp %p "$NOT_SET`:                                                 "NOT_SET",
		`((cp %p /a/$NOT_SET/%f) || exit 1)`:                              "NOT_SET",
		`((cp %p /a/${DIR:-b}/%f) || exit 1)`:                             "",
		`cd /a && bash -c 'cat $OLDPWD/%p | push; exit ${PIPESTATUS[0]}'`: "",
		`sh -c '. /etc/env; cp %p $DIR'`:                                  "",
		`cp %p ${NOT_SET%/}/%f`:                                           "NOT_SET",
		`cp %p ${NOT_SET:0:4}/%f`:                                         "NOT_SET",
		`cp %p ${NOT_SET:?}/%f`:                                           "",
		`ssh -c aes128-ctr host 'cat >$DIR/%f' <%p`:                       "",
		`df | awk '{print $NF}'`:                                          "",
		`env NOT_SET="$NOT_SET/a" push %p`:                                "NOT_SET",
		`push --stanza=main $stanza`:                                      "stanza",
		`NOT_SET=${NOT_SET:-/a}; cp %p $NOT_SET`:                          "",
		"for d in /a /b; do cp %p $d; done":                               "",
		"read -r DIR </etc/dir; cp %p $DIR":                               "",
		"cp %p ${NOT_SET:-/archive}/%f":                                   "",
		"NOT_SET=/archive; cp %p $NOT_SET/":                               "",
		"d=$((9 %% 7)) && cp %p /a/$d/%f":                                 "",
		"cp %p /archive/%f.$$ $(hostname)":                                "",
	} {
		if got := findUnsetVariable(command, []string{"SET="}); got != want {
			t.Errorf("%s: %q", command, got)
		}
	}
}

func FuzzFindUnsetVariable(f *testing.F) {
	f.Add(`for d in "$A" '$B' ${C}; do cp %p $d; done`)
	f.Fuzz(func(t *testing.T, command string) {
		if name := findUnsetVariable(command, nil); name != "" && findUnsetVariable(command, []string{name + "="}) == name {
			t.Errorf("found %q", name)
		}
	})
}
