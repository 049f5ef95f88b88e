package auth

import (
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/asn1"
	"errors"
	"io/fs"
	"net/netip"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

// memoryFiles implements Files.
type memoryFiles map[string]string

func (m memoryFiles) ReadFile(path string) ([]byte, error) {
	text, ok := m[path]
	if !ok {
		return nil, &fs.PathError{Op: "open", Path: path, Err: fs.ErrNotExist}
	}
	return []byte(text), nil
}

func (m memoryFiles) ReadDir(dir string) (names []string, err error) {
	for path := range m {
		if filepath.Dir(path) == dir {
			names = append(names, filepath.Base(path))
		}
	}
	if names == nil {
		err = fs.ErrNotExist
	}
	return names, err
}

// fixedEnvironment implements Environment.
type fixedEnvironment struct {
	roles []string
	err   error
}

func (e fixedEnvironment) Roles() ([]string, error) { return e.roles, e.err }
func (e fixedEnvironment) Interfaces() ([]netip.Prefix, error) {
	return []netip.Prefix{netip.MustParsePrefix("10.0.0.7/24")}, e.err
}

func withHBA(text string) memoryFiles {
	return memoryFiles{
		"/etc/hba": text, "/etc/empty": "# nobody\n", "/etc/loop": "@loop", "/etc/wide": strings.Repeat("@wide2 ", 200), "/etc/wide2": strings.Repeat("@empty ", 200),
		"/etc/d/2.conf": "local all all md5", "/etc/d/1.conf": "local all @names trust", "/etc/d/names": "\ufeffann\r\n", "/etc/d/.0.conf": "x", "/etc/d/0.old": "x",
		"/etc/bad": "\nlocal all all ldap",
	}
}

func TestHBAErrors(t *testing.T) {
	for text, want := range map[string]string{
		"# nothing":                "contains no entries",
		"\nhots all all all trust": `/etc/hba:2: invalid connection type "hots"`,
		"host all \\\nall all trust\nhost all all all":  "/etc/hba:3: the line ends before the authentication method",
		"host all all db.example.org md5":               "host names are not supported",
		"host all all 10.0.0.1 md5":                     "not a netmask",
		"host all all 10.0.0.1 ffff:: md5":              "not a netmask",
		"host all all 10.0.0.1/33 md5":                  "invalid CIDR mask",
		"host all all ::1/128,10.0.0.0/8 md5":           "must be one value",
		"host all all all ident":                        `"ident" is not supported`,
		"host all all all auto":                         `"auto" is not supported`,
		"host all all all peer":                         "requires the connection type local",
		"host all all all cert":                         "requires the connection type hostssl",
		"host all all all md5 clientcert=verify-ca":     "requires the connection type hostssl",
		"hostssl all all all md5 clientcert=1":          "must be verify-ca or verify-full",
		"hostssl all all all cert clientcert=verify-ca": "must be verify-full",
		"hostssl all all all cert clientname=dn":        "must be CN or DN",
		"hostssl all all all md5 map=m":                 "requires the method cert or peer",
		"hostssl all all all md5 pamservice=x":          `"pamservice" is not supported`,
		"local all all trust extra":                     "name=value",
		`local all "ann trust`:                          "not closed",
		"local all a\x00 trust":                         "NUL",
		"local all @missing reject":                     "/etc/hba:1: open /etc/missing",
		"local all @loop reject":                        "nested",
		"local all @wide reject":                        "more than 10000 files",
		"# rules\rlocal all all trust\r":                "carriage return",
		"include missing":                               "open /etc/missing",
		"include hba":                                   "nested",
		"include_if_exists bad":                         "/etc/bad:2",
		`local all /\bann reject`:                       `the escape \b`,
		`local all /(a)\1 reject`:                       `the escape \1`,
		"local all /(?!ann) reject":                     "lookaround",
		"local all /[[:<:]]a reject":                    "word constraint",
		"local all /[[=a=]] reject":                     "equivalence class",
		"local all /a{02} reject":                       "leading zero",
		"local all /( reject":                           "regular expression",
	} {
		if _, err := ParseHBA("/etc/hba", withHBA(text)); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%q: %v, want %s", text, err, want)
		}
	}
}

// TestHBAMatch covers the matching rules that a test against a server on loopback cannot reach.
func TestHBAMatch(t *testing.T) {
	for _, c := range []struct {
		text, user, from string
		want             Method
	}{
		{"include_dir d", "ann", "", Trust},
		{"include_dir d", "bob", "", MD5},
		{"include_if_exists missing\ninclude \"d/2.conf\"", "ann", "", MD5},
		{"local all @empty trust", "ann", "", ""},
		{"local all all ident", "ann", "", Peer},
		{"local all all trust", "ann", "127.0.0.1", ""},
		{"host all all all trust", "ann", "", ""},
		{"host all all samehost trust", "ann", "10.0.0.8", ""},
		{"host all all samenet trust", "ann", "10.0.0.8", Trust},
		{"host all all samenet trust", "ann", "10.0.1.8", ""},
		{"host all all 10.0.0.0/8 trust", "ann", "::ffff:10.0.0.8", Trust},
		{"host all all fe80::/10 trust", "ann", "fe80::1%eth0", Trust},
		{"host all all 0.0.0.0/0 trust", "ann", "::1", ""},
		{"local all /^a.b$ reject", "a\nb", "", Reject},
		{"local all /^a$ trust", "a\nb", "", ""},
		{`local all /^a[\s]\S$ reject`, "a\vb", "", Reject},
		{"local all /^..$ reject", "ä", "", Reject}, // "ä" is two bytes
		{"local all /(?i)^k$ trust", "\u212a", "", ""},
	} {
		hba, err := ParseHBA("/etc/hba", withHBA(c.text))
		if err != nil {
			t.Fatal(err)
		}
		from, _ := netip.ParseAddr(c.from)
		var got Method
		if e, err := hba.Match(Connection{User: c.user, Database: "db", Address: from}, fixedEnvironment{}); err != nil {
			t.Fatal(err)
		} else if e != nil {
			got = e.Method
		}
		if got != c.want {
			t.Errorf("%+v: %q", c, got)
		}
	}
}

func TestUserMaps(t *testing.T) {
	maps, err := ParseUserMaps("ident", memoryFiles{"ident": "m /^(.*)@corp$ \\1\nm root all\nm ops +staff\nm dev /^test_\nother ann bob"})
	if err != nil {
		t.Fatal(err)
	}
	for _, c := range []struct {
		system, user string
		want         bool
	}{
		{"änn@corp", "änn", true},
		{"ann@corp", "bob", false},
		{"all@corp", "bob", false},
		{"+staff@corp", "bob", false},
		{"root", "bob", true},
		{"ops", "bob", true},
		{"dev", "test_1", true},
		{"dev", "bob", false},
		{"ann", "bob", false},
		{"ann", "ann", false},
	} {
		if got, err := maps.Allows("m", c.system, c.user, fixedEnvironment{roles: []string{"staff"}}); got != c.want || err != nil {
			t.Errorf("%+v: %v, %v", c, got, err)
		}
	}
	for _, text := range []string{"m a", "m a b c", "m a,b c", `m /a \1`, `m /(a*?) \1`} {
		if _, err := ParseUserMaps("ident", memoryFiles{"ident": text}); err == nil || !strings.HasPrefix(err.Error(), "ident:1: ") {
			t.Errorf("%q: %v", text, err)
		}
	}
}

func TestCertificateName(t *testing.T) {
	cn := asn1.ObjectIdentifier{2, 5, 4, 3}
	names := []pkix.AttributeTypeAndValue{{Type: asn1.ObjectIdentifier{2, 5, 4, 10}, Value: "Bär, Inc "}, {Type: cn, Value: "first"}, {Type: cn, Value: "last"}}
	raw, err := asn1.Marshal(pkix.RDNSequence{names[:1], names[1:2], names[2:]})
	if err != nil {
		t.Fatal(err)
	}
	for useDN, want := range map[bool]string{false: "first", true: `CN=last,CN=first,O=B\C3\A4r\, Inc\ `} {
		if got, err := CertificateName(&x509.Certificate{RawSubject: raw, Subject: pkix.Name{Names: names}}, useDN); got != want || err != nil {
			t.Errorf("%q, %v, want %q", got, err, want)
		}
	}
}

// FuzzHBA checks that a parse error names the file, that an accepted entry has a method that the
// proxy enforces, and that a failing Environment never selects a different entry than a working
// one.
func FuzzHBA(f *testing.F) {
	f.Add("host samerole,\"a b\" +staff,@d/names samenet reject\ninclude_dir d # c", "ann")
	f.Add("hostssl all \"/(?i)^[[:alpha:]\\s]{1,3}$\" 10.0.0.0 \\\n255.0.0.0 cert map=m clientname=DN", "a")
	f.Add(`m /^(.*)@x$ \1`, "a@x")
	f.Fuzz(func(t *testing.T, text, user string) {
		working, failing := fixedEnvironment{roles: []string{user, "staff"}}, fixedEnvironment{err: errors.ErrUnsupported}
		if maps, err := ParseUserMaps("/etc/hba", withHBA(text)); err == nil {
			allowed, _ := maps.Allows("m", user, "a", working)
			if blind, _ := maps.Allows("m", user, "a", failing); blind && !allowed {
				t.Error("a failure admits the user")
			}
		}
		hba, err := ParseHBA("/etc/hba", withHBA(text))
		if err != nil {
			if !strings.HasPrefix(err.Error(), "/etc/") {
				t.Errorf("the error names no file: %v", err)
			}
			return
		}
		for _, e := range hba.Entries {
			if !slices.Contains([]Method{Trust, Reject, SCRAM, MD5, Password, Cert, Peer}, e.Method) {
				t.Errorf("%s has the method %q", e.Position, e.Method)
			}
		}
		for _, from := range []netip.Addr{{}, netip.MustParseAddr("10.0.0.8"), netip.IPv6Loopback()} {
			c := Connection{User: user, Database: "staff", Address: from, TLS: true}
			want, _ := hba.Match(c, working)
			if got, err := hba.Match(c, failing); err == nil && got != want {
				t.Errorf("%+v matches %+v after a failure, else %+v", c, got, want)
			}
		}
	})
}
