package auth

import (
	"net/netip"
	"strings"
	"testing"
)

func TestRules(t *testing.T) {
	yes, no := true, false
	networks := func(texts ...string) (all []netip.Prefix) {
		for _, text := range texts {
			all = append(all, netip.MustParsePrefix(text))
		}
		return all
	}
	rules := []Rule{
		{Users: []string{"postgres"}, Addresses: []netip.Prefix{{}}, Method: Trust},
		{Users: []string{"postgres"}, Method: Reject},
		{Databases: []string{"sales"}, Users: []string{"app", "web"}, Addresses: networks("10.1.0.0/16", "fd00::/8"), TLS: &yes, Method: SCRAM},
		{Databases: []string{"sameuser"}, TLS: &no, Method: MD5},
		{Databases: []string{"all"}, Users: []string{"all"}, Addresses: networks("10.1.0.0/16"), Method: Password},
		{Databases: []string{"replication"}, Method: Cert},
	}
	for _, c := range []struct {
		database, user, from string // "" for a Unix socket
		tls                  bool
		want                 Method // "" if no rule matches
	}{
		{"sales", "postgres", "", false, Trust},
		{"sales", "postgres", "127.0.0.1", false, Reject},
		{"sales", "app", "10.1.2.3", true, SCRAM},
		{"sales", "web", "::ffff:10.1.2.3", true, SCRAM}, // IPv4 as a dual-stack socket reports it
		{"sales", "web", "fd00::1%eth0", true, SCRAM},
		{"sales", "app", "10.1.2.3", false, Password},
		{"sales", "app", "10.2.0.1", true, ""},
		{"app", "app", "10.2.0.1", false, MD5},
		{"app", "app", "", false, MD5},
		{"app", "app", "", true, ""},
		{"Sales", "app", "fd00::1", true, ""}, // names are case-sensitive
		{"", "copy", "192.0.2.1", true, Cert},
		{"replication", "copy", "192.0.2.1", true, ""}, // a keyword does not match a database of that name
		{"sameuser", "copy", "192.0.2.1", false, ""},
	} {
		var from netip.Addr
		if c.from != "" {
			from = netip.MustParseAddr(c.from)
		}
		required, ok := MatchRules(rules, Connection{Database: c.database, User: c.user, Address: from, TLS: c.tls})
		if method := required.Method; method != c.want || ok != (c.want != "") {
			t.Errorf("%+v: %q, %v", c, method, ok)
		}
	}
	if required, ok := MatchRules(nil, Connection{Database: "app", User: "app"}); ok {
		t.Errorf("without rules: %+v", required)
	}
}

// FuzzChoose checks that a rule matches exactly the intended clients, whatever names they send.
func FuzzChoose(f *testing.F) {
	network := netip.MustParsePrefix("10.1.0.0/16")
	yes := true
	f.Add("sales", "app", []byte{10, 1, 2, 3}, true)
	f.Add("sameuser", "all", []byte{}, false)
	f.Add("replication", "local", netip.MustParseAddr("::ffff:10.1.2.3").AsSlice(), true)
	f.Fuzz(func(t *testing.T, database, user string, address []byte, tls bool) {
		from, remote := netip.AddrFromSlice(address)
		inNetwork := remote && from.Unmap().Is4() && strings.HasPrefix(from.Unmap().String(), "10.1.")
		for _, c := range []struct {
			rule  Rule
			about bool
		}{
			{Rule{}, true},
			{Rule{Databases: []string{"sales"}, Users: []string{"app"}}, database == "sales" && user == "app"},
			{Rule{Databases: []string{"sameuser"}}, database == user},
			{Rule{Databases: []string{"replication"}, Users: []string{"all"}}, database == ""},
			{Rule{Addresses: []netip.Prefix{network}}, inNetwork},
			{Rule{Addresses: []netip.Prefix{{}}}, !remote},
			{Rule{TLS: &yes}, tls},
		} {
			c.rule.Method = Trust
			if _, in := MatchRules([]Rule{c.rule}, Connection{Database: database, User: user, Address: from, TLS: tls}); in != c.about {
				t.Errorf("%+v: %v, want %v", c.rule, in, c.about)
			}
		}
	})
}
