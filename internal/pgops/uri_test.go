package pgops

import (
	"slices"
	"testing"
)

// uris has what libpq makes of each URI, or "" if it refuses it.
var uris = map[string]string{
	"postgresql://rep:ab^cd@a:5441/db":          "host='a' port='5441' user='rep' password='ab^cd' dbname='db'",
	"postgresql://rep:a#b?c:d[|@a":              "host='a' user='rep' password='a#b?c:d[|'",
	"postgresql://a?password=a+b;c%26&port=1&":  "host='a' password='a+b;c&' port='1'",
	"postgresql://a:1,[::1]:2,b/db":             "host='a,::1,b' port='1,2,' dbname='db'",
	"postgresql://%2Frun%2Fpg/db?ssl=true":      "host='/run/pg' dbname='db' sslmode='require'",
	"postgres:///db?host=a&application_name=@b": "dbname='db' host='a' application_name='@b'",
	"postgres://a? user=%20b &sslmode=disable ": "host='a' user=' b' sslmode='disable'",
	"postgres://[::1":                           "",
	"postgres://[::1]x":                         "",
	"postgres://a?user":                         "",
	"postgres://a?user=b=c":                     "",
	"postgres://a?us%20er=b":                    "",
	"postgres://a?user=%00":                     "",
}

func TestParseURI(t *testing.T) {
	for uri, want := range uris {
		if c, err := ParseConninfo(uri); c.String() != want || (err != nil) != (want == "") {
			t.Errorf("%s: %s, %v", uri, c, err)
		}
	}
}

// A failover writes the URI back as keywords.
func FuzzParseURI(f *testing.F) {
	for uri := range uris {
		f.Add(uri)
	}
	f.Fuzz(func(t *testing.T, uri string) {
		if c, err := parseURI(uri); err == nil {
			if again, err := ParseConninfo(c.String()); err != nil || !slices.Equal(again, c) {
				t.Errorf("%s is read as %s: %v", c, again, err)
			}
		}
	})
}
