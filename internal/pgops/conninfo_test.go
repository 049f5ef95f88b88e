package pgops

import (
	"slices"
	"testing"

	"github.com/jackc/pgx/v5/pgconn"
	"pgregory.net/rapid"
)

func TestConninfo(t *testing.T) {
	for _, c := range []struct{ text, address, pointed string }{
		{"host=a port=5433 user=u", "a:5433", "host='n' port='6432' user='u'"},
		{"user=u host=a", "a:5432", "host='n' port='6432' user='u'"},
		{`  host = 'a'  password='it\'s \\ here' `, "a:5432", `host='n' port='6432' password='it\'s \\ here'`},
		{"hostaddr=10.0.0.1 port=1 sslmode=verify-full", "10.0.0.1:1", "host='n' port='6432' sslmode='verify-full'"},
		{"host=a,b port=1,2 target_session_attrs=read-write user=u", "", "host='n' port='6432' user='u'"},
		{"host=" + DetachedDir + " user=u", "", "host='n' port='6432' user='u'"},
		{"host=::1 port=1", "[::1]:1", "host='n' port='6432'"},
		{"postgres://u:p%20w@a:5433/db?sslmode=require", "a:5433", "host='n' port='6432' user='u' password='p w' dbname='db' sslmode='require'"},
		{"", "", "host='n' port='6432'"},
	} {
		info, err := ParseConninfo(c.text)
		if err != nil {
			t.Errorf("%s: %v", c.text, err)
			continue
		}
		pointed, err := info.WithAddress("n:6432")
		if info.Address() != c.address || err != nil || pointed.String() != c.pointed {
			t.Errorf("%s leads to %q and becomes %s, %v; want %q and %s", c.text, info.Address(), pointed, err, c.address, c.pointed)
		}
		if again, err := ParseConninfo(pointed.String()); err != nil || !slices.Equal(again, pointed) || again.Address() != "n:6432" {
			t.Errorf("%s is read as %v, %v", pointed, again, err)
		}
	}
	for bad, valid := range map[string]string{
		"host": "", "host='a": "", "=": "", "postgres://%zz": "", "a b=c": "b='c'",
		"user=u password=two words application_name=db2": "user='u' password='two' application_name='db2'",
		"user=u password='open application_name=db2":     "user='u' application_name='db2'",
	} {
		if info, err := ParseConninfo(bad); err == nil || info.String() != valid {
			t.Errorf("%s is read as %v, %v", bad, info, err)
		}
	}
}

// A failover writes the keywords back, even those of an invalid value.
func FuzzParseConninfo(f *testing.F) {
	f.Add(`host=a password='it\'s' two words user = 'u`)
	f.Fuzz(func(t *testing.T, text string) {
		c, _ := ParseConninfo(text)
		c = c.WithHost("n", "1")
		if again, err := ParseConninfo(c.String()); err != nil || !slices.Equal(again, c) {
			t.Errorf("%s is read as %s: %v", c, again, err)
		}
	})
}

// ParseConninfo and pgconn both read back what String writes.
func TestConninfoRoundTrip(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		value := rapid.StringMatching(`[ -~]{0,12}`)
		c := Conninfo{{"host", "h"}, {"port", "1"}, {"user", value.Draw(t, "user")}, {"password", value.Draw(t, "password")}, {"sslmode", "disable"}}
		again, err := ParseConninfo(c.String())
		if err != nil || !slices.Equal(again, c) {
			t.Fatalf("%s is read as %v, %v", c, again, err)
		}
		theirs, err := pgconn.ParseConfig(c.String())
		if err != nil {
			t.Fatalf("%s: %v", c, err)
		}
		if password := c.Get("password"); password != "" && theirs.Password != password {
			t.Fatalf("%s: their password is %q", c, theirs.Password)
		}
	})
}

func TestInvalidConninfoKeepsItsDemandForTLS(t *testing.T) {
	for text, want := range map[string]string{
		"host=a sslmode verify-full":                     "verify-full",
		"channel_binding=require sslmode verify-ca":      "verify-ca",
		"postgres://u:%zz@a?sslmode=require":             "require",
		"host a sslmode=disable channel_binding=require": "disable",
		"host=a oops": "",
		"host a require_auth=none password=required":     "",
		"host=a sslmode: 'require":                       "require",
		"host=a application_name=verify-full password=x": "",
	} {
		if c, _ := ParseConninfo(text); c.Get("sslmode") != want {
			t.Errorf("%s: got %v, want sslmode %q", text, c, want)
		}
	}
}
