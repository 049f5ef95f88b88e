package oracle

import (
	"fmt"
	"strings"
)

// Difference is a read that the proxy answered differently from the leader.
type Difference struct {
	Change        string // the statement that the followers lacked
	Read, Form    string
	Proxy, Leader string // the answers
	Node          string // where the proxy ran the read, and why
	Script        string // a psql script that repeats the changes and the read on a new cluster
}

func (d Difference) String() string {
	return fmt.Sprintf("change: %s\nread (%s): %s\nproxy:  %s\nleader: %s\nnode:   %s", d.Change, d.Form, d.Read, d.Proxy, d.Leader, d.Node)
}

// script builds a psql script that takes the servers' addresses from the environment of lsnproxy demo.
type script struct{ strings.Builder }

const scriptHeader = `-- Run with: lsnproxy demo -- psql -q -f FILE
\set proxy_host :HOST
\set proxy_port :PORT
\set leader ` + "`echo $LSNPROXY_LEADER`\n"

func (s *script) connect(direct bool, database string, l login) {
	if direct {
		fmt.Fprintf(s, "\\connect :leader\n\\connect %s \"%s\"\n", database, l.role)
	} else {
		fmt.Fprintf(s, "\\connect %s \"%s\" :proxy_host :proxy_port\n", database, l.role)
	}
	if l.searchPath != "" {
		s.add("SET search_path = " + l.searchPath)
	}
}

// add appends one query. With \gexec, psql sends several statements as one query, as the oracle did.
func (s *script) add(sql string) {
	if strings.Contains(sql, "; ") {
		fmt.Fprintf(s, "SELECT $query$%s$query$ \\gexec\n", sql)
	} else {
		fmt.Fprintf(s, "%s;\n", sql)
	}
}

// configureFollowers changes a setting from another process, so that the script keeps its session.
func (s *script) configureFollowers(sql string) {
	fmt.Fprintf(s, "\\! for f in $LSNPROXY_FOLLOWERS; do psql -Atq $f -c %q -c %q; done; sleep 0.5\n", sql, reloadSQL)
}

// writeScript returns a script that leads to the current state of the database, and then runs a read.
func (d *database) writeScript(r read, f form) string {
	var s script
	s.WriteString(scriptHeader)
	s.connect(true, "postgres", d.clients[0])
	s.add(d.createSQL())
	s.connect(true, d.name, d.clients[0])
	for _, sql := range d.setup {
		s.add(sql)
	}
	for _, earlier := range d.history[:d.roundStart] {
		if !earlier.failed {
			s.add(earlier.sql)
		}
	}
	s.connect(false, d.name, d.clients[0]) // the first login makes the proxy load the definitions
	s.add("TABLE " + probeTable)
	for i, change := range d.history[d.roundStart:] {
		s.connect(change.direct, d.name, d.clients[0])
		if i == 0 {
			s.add(temporaryTableSQL)
			s.WriteString("\\! sleep 3\n")
			s.configureFollowers(stopReplaySQL)
			s.add(emptyCommitSQL)
		}
		s.add(change.sql)
	}
	for _, server := range []string{"leader", "proxy", "proxy"} {
		s.connect(server == "leader", d.name, d.clients[r.client])
		fmt.Fprintf(&s, "\\echo %s (the oracle used the form: %s)\n", server, f.name)
		if f.begin != "" {
			s.add(f.begin)
		}
		s.add(r.sql)
		if server == "proxy" {
			s.WriteString("\\! sleep 2\n")
		}
	}
	s.configureFollowers(resumeReplaySQL)
	return s.String()
}
