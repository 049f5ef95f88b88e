package auth

import (
	"net/netip"
	"slices"
)

// Rule is an entry of auth.rules: which clients it applies to, and how they authenticate.
// An empty field matches every client.
type Rule struct {
	Databases  []string       // database names, or the keywords "all", "sameuser" and "replication"
	Users      []string       // user names, or the keyword "all"
	Addresses  []netip.Prefix // the zero Prefix stands for Unix sockets
	TLS        *bool
	Method     Method
	ClientCert ClientCert
}

// MatchRules returns what the first matching rule requires.
func MatchRules(rules []Rule, c Connection) (Requirement, bool) {
	for _, r := range rules {
		if r.matches(c.Database, c.User, c.Address.Unmap().WithZone(""), !c.Address.IsValid(), c.TLS) {
			return Requirement{Method: r.Method, ClientCert: r.ClientCert}, true
		}
	}
	return Requirement{}, false
}

func (r Rule) matches(database, user string, from netip.Addr, local, tls bool) bool {
	return r.matchesDatabase(database, user) &&
		(len(r.Users) == 0 || slices.Contains(r.Users, user) || slices.Contains(r.Users, "all")) &&
		(len(r.Addresses) == 0 || slices.ContainsFunc(r.Addresses, func(p netip.Prefix) bool {
			return local && p == netip.Prefix{} || !local && p.Contains(from)
		})) &&
		(r.TLS == nil || *r.TLS == tls)
}

// matchesDatabase reports whether the rule applies to the database. A keyword in the rule, such as
// "sameuser", is never compared as a database name, because a client can send any name.
func (r Rule) matchesDatabase(database, user string) bool {
	return len(r.Databases) == 0 || slices.ContainsFunc(r.Databases, func(d string) bool {
		switch d {
		case "all":
			return true
		case "sameuser":
			return database == user
		case "replication":
			return database == ""
		}
		return database == d
	})
}
