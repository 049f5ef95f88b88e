package pgbouncer

import (
	"errors"
	"maps"
	"reflect"
	"strings"
	"testing"
)

const sample = `; a comment
  # another
[databases] ; after a section name
app = host=10.0.0.1 port=5433 dbname = 'my ''db''' pool_size=5
"with space" = host=10.0.0.1
* = host=10.0.0.2
app= host=10.0.0.3
[pgbouncer]
listen_addr=*
auth_query = SELECT usename, passwd FROM pg_shadow WHERE usename=$1 ; not a comment
%include more.ini
[users]
report = pool_mode=session max_user_connections=3
`

func readIncluded(name string) ([]byte, error) {
	if name != "more.ini" {
		return nil, errors.New("no such file")
	}
	return []byte("max_client_conn = 7\r\n[databases]\r\nlast = dbname=x\r\n"), nil
}

func TestParse(t *testing.T) {
	want := Config{
		Settings: map[string]string{
			"listen_addr": "*", "max_client_conn": "7",
			"auth_query": "SELECT usename, passwd FROM pg_shadow WHERE usename=$1 ; not a comment",
		},
		Databases: []Entry{
			{"app", map[string]string{"host": "10.0.0.3"}},
			{"with space", map[string]string{"host": "10.0.0.1"}},
			{"*", map[string]string{"host": "10.0.0.2"}},
			{"last", map[string]string{"dbname": "x"}},
		},
		Users: []Entry{{"report", map[string]string{"pool_mode": "session", "max_user_connections": "3"}}},
	}
	wide := []byte{0xff, 0xfe}
	for _, b := range []byte(sample) {
		wide = append(wide, b, 0)
	}
	for name, text := range map[string]string{
		"plain": sample, "CRLF": strings.ReplaceAll(sample, "\n", "\r\n"), "CR": strings.ReplaceAll(sample, "\n", "\r"),
		"BOM": "\ufeff" + sample, "UTF-16": string(wide),
	} {
		if got, err := Parse([]byte(text), readIncluded); err != nil || !reflect.DeepEqual(*got, want) {
			t.Errorf("%s: %v\n%+v", name, err, got)
		}
	}
	typed, err := Parse([]byte("[PgBouncer]"), nil)
	if err == nil {
		t.Errorf("a section in capitals: %+v", typed)
	}
	if typed, err = Parse([]byte("[pgbouncer]\nPool_Mode\u00a0= 'session'"), nil); err != nil || Unquote(typed.Settings["pool_mode"]) != "session" {
		t.Errorf("%v, %+v", err, typed)
	}
	parameters, err := parseParameters("host=a dbname = 'my ''db''' pool_size=5")
	if err != nil || !maps.Equal(parameters, map[string]string{"host": "a", "dbname": "my 'db'", "pool_size": "5"}) {
		t.Errorf("%v, %v", parameters, err)
	}
}

// TestParseLikePgBouncer covers input that PgBouncer accepts and reads in an unexpected way.
func TestParseLikePgBouncer(t *testing.T) {
	got, err := Parse([]byte(`[pgbouncer]
auth_type = trust
auth_file = users.txt
[databases]
'a b' = host=x user=reader password=p
'a b' = host=y
[pgbouncer]
admin_users = "root"
; caf`+"\xe9\rauth_type = any\n"), nil)
	want := Config{
		Settings:  map[string]string{"auth_file": "users.txt", "admin_users": `"root"`},
		Databases: []Entry{{"a b", map[string]string{"host": "y", "user": "reader", "password": "p"}}},
	}
	if err != nil || !reflect.DeepEqual(*got, want) {
		t.Errorf("got %+v, %v\nwant %+v", got, err, want)
	}
}

func TestParseErrors(t *testing.T) {
	for text, want := range map[string]string{
		"":                                       "[pgbouncer] is missing",
		"x = 1":                                  "line 1: x is outside any section",
		"[pgbouncer":                             "line 1: the section name has no closing bracket",
		"[nonsense]":                             `no section "nonsense"`,
		"[pgbouncer]\nlisten_port 6432":          "line 2: want key = value",
		"[pgbouncer]\n%include other.ini":        "line 2: no such file",
		"[databases]\na = host='x":               "line 2: a: host: unterminated quoted string",
		"[databases]\na = host":                  "want key=value",
		"[databases]\na = host=x # old":          "a comment needs a line of its own",
		"[databases]\na = host=":                 "host has no value",
		"[databases]\n\n\"a = host=x":            "line 3: unterminated quoted string",
		"[databases]\nb\xfccher = host=10.0.0.1": "line 2: invalid UTF-8 text",
	} {
		if _, err := Parse([]byte(text), readIncluded); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%q: %v", text, err)
		}
	}
	again := func(string) ([]byte, error) { return []byte("%include itself"), nil }
	if _, err := Parse([]byte("%include itself"), again); err == nil {
		t.Error("a file that includes itself is read")
	}
}

// FuzzParse checks that a parsed configuration is unchanged after it is formatted and parsed again.
func FuzzParse(f *testing.F) {
	f.Add([]byte(sample))
	f.Fuzz(func(t *testing.T, text []byte) {
		first, err := Parse(text, readIncluded)
		if err != nil {
			return
		}
		again, err := Parse([]byte(formatINI(first)), readIncluded)
		if err != nil || !reflect.DeepEqual(first.Databases, again.Databases) || !reflect.DeepEqual(first.Users, again.Users) ||
			!maps.Equal(first.Settings, again.Settings) {
			t.Errorf("%v\n%+v\n%+v", err, first, again)
		}
	})
}

// formatINI formats a configuration as a pgbouncer.ini.
func formatINI(c *Config) string {
	var b strings.Builder
	quote := func(text, with string) string { return with + strings.ReplaceAll(text, with, with+with) + with }
	b.WriteString("[pgbouncer]\n")
	for key, value := range c.Settings {
		b.WriteString(quote(key, `"`) + " = " + value + "\n")
	}
	for section, entries := range map[string][]Entry{"databases": c.Databases, "users": c.Users} {
		b.WriteString("[" + section + "]\n")
		for _, e := range entries {
			b.WriteString(quote(e.Name, `"`) + " =")
			for key, value := range e.Parameters {
				b.WriteString(" " + key + "=" + quote(value, "'"))
			}
			b.WriteString("\n")
		}
	}
	return b.String()
}
