package pgbouncer

import (
	"fmt"
	"os"
	"strings"
	"testing"
)

func parseHBAText(text string) ([]HBALine, error) {
	files := map[string]string{"/etc/hba": text, "/etc/names": "a, b\nc\n", "/etc/commented": "# staff\na\n", "/etc/loop": "@loop"}
	return ParseHBA("/etc/hba", func(name string) ([]byte, error) {
		if text, ok := files[name]; ok {
			return []byte(text), nil
		}
		return nil, os.ErrNotExist
	})
}

var hbaSamples = map[string]string{
	`hostssl "a ""b",all @names 10.0.0.0 255.0.0.0 cert # x`: `hostssl [{a "b true} {all false}] [{a false} {b false} {c false}] 10.0.0.0/8 cert`,
	"host all all ::1/128 md5\r":                             "::1/128 md5",
	"host all +staff 10.0.0.0/8 trust":                       "ignored",
	"host all all 10.0.0.1/8 trust":                          "ignored",
	"host all all localhost trust":                           "ignored",
	"host all all 10.0.0.0/8 md5 clientcert=1":               "ignored",
	"host replication all all trust":                         "ignored",
	"local all @commented trust":                             "ignored",
	"local all all TRUST":                                    "ignored",
	`local "all all trust`:                                   "ignored",
	"local all @loop trust":                                  "too many files",
	"local all,replication all trust":                        "older versions",
	"host all all 10.0.0.0 255.0.255.0 md5":                  "not contiguous",
}

func TestParseHBA(t *testing.T) {
	for text, want := range hbaSamples {
		lines, err := parseHBAText("# comment\n\n" + text)
		got := fmt.Sprint(err)
		if len(lines) == 1 && lines[0].Number == 3 {
			l := lines[0]
			if got = fmt.Sprintln(l.Type, l.Databases, l.Users, l.Network, l.Method); l.Ignored != "" {
				got = "ignored"
			}
		}
		if !strings.Contains(got, want) {
			t.Errorf("%q: got %s, want %s", text, got, want)
		}
	}
}

// FuzzParseHBA checks that every line that is not ignored has all its fields. An empty list would
// match everything in auth.rules.
func FuzzParseHBA(f *testing.F) {
	for text := range hbaSamples {
		f.Add(text)
	}
	f.Fuzz(func(t *testing.T, text string) {
		lines, _ := parseHBAText(text)
		for _, l := range lines {
			if l.Ignored == "" && (len(l.Databases) == 0 || len(l.Users) == 0 || l.Method == "" || l.Network.IsValid() == (l.Type == "local")) {
				t.Errorf("%+v", l)
			}
		}
	})
}
