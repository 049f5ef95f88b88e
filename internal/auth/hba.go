package auth

import (
	"net/netip"
	"slices"
	"strings"
)

// ClientCert says whether a client must present a certificate in addition to passing its method,
// as the option clientcert of pg_hba.conf does. The zero value requires none.
type ClientCert string

// The values of ClientCert.
const (
	VerifyCA   ClientCert = "verify-ca"   // the certificate is signed by a trusted CA
	VerifyFull ClientCert = "verify-full" // as VerifyCA, and the certificate's name matches the user
)

// Requirement is what a client must do to be admitted.
type Requirement struct {
	Method     Method
	ClientCert ClientCert
	UseDN      bool   // a certificate's name is its distinguished name, not its common name
	Map        string // the user name map for the methods cert and peer; "": none
}

// Connection describes a client before it has authenticated.
type Connection struct {
	User     string
	Database string     // "" for physical replication
	Address  netip.Addr // not valid for a Unix socket
	TLS      bool
	Proxied  bool // a load balancer conveyed Address, so samehost does not match
}

// Environment supplies the facts that some entries depend on. A method is called only when an
// entry needs its result.
type Environment interface {
	// Roles returns the connecting user's role and every role that it is a direct or indirect
	// member of. It is empty if the user is not a role.
	Roles() ([]string, error)
	// Interfaces returns the addresses of this host, each with the length of its netmask.
	Interfaces() ([]netip.Prefix, error)
}

// HBA is a parsed pg_hba.conf. It is immutable.
type HBA struct{ Entries []HBAEntry }

// HBAEntry is one record of a pg_hba.conf.
type HBAEntry struct {
	Requirement
	Position string // file:line

	connectionType   string
	databases, users []token
	address          hbaAddress
}

// hbaAddress is a keyword, or else an address with a mask, which need not be contiguous.
type hbaAddress struct {
	keyword  string
	ip, mask netip.Addr
}

// Match returns the first entry that applies to the connection, or nil. If a lookup in the
// Environment fails, it is unknown whether an entry applies, so Match returns the error and does
// not try later entries.
func (h *HBA) Match(c Connection, env Environment) (*HBAEntry, error) {
	for i := range h.Entries {
		e := &h.Entries[i]
		if ok, err := e.matches(c, env); err != nil {
			return nil, err
		} else if ok {
			return e, nil
		}
	}
	return nil, nil
}

// AllowsPlainTCP reports whether the entry applies to TCP connections without TLS.
func (e *HBAEntry) AllowsPlainTCP() bool {
	return e.matchesType(Connection{Address: netip.IPv4Unspecified()})
}

// LocalOnly reports whether the entry applies only to Unix sockets or to loopback addresses.
func (e *HBAEntry) LocalOnly() bool {
	a := e.address
	return e.connectionType == "local" || a.keyword == "samehost" ||
		a.ip.IsLoopback() && (a.ip.Is4() && a.mask.As4()[0] == 0xff || a.mask == netmaskOfLength(128, 128))
}

func (e *HBAEntry) matches(c Connection, env Environment) (bool, error) {
	if !e.matchesType(c) || c.Proxied && e.address.keyword == "samehost" {
		return false, nil
	}
	if c.Address.IsValid() {
		if ok, err := e.address.matches(c.Address.Unmap().WithZone(""), env); !ok {
			return false, err
		}
	}
	if ok, err := matchAny(e.databases, func(t token) (bool, error) { return t.matchesDatabase(c, env) }); !ok {
		return false, err
	}
	return matchAny(e.users, func(t token) (bool, error) { return t.matchesUser(c.User, env) })
}

func (e *HBAEntry) matchesType(c Connection) bool {
	tcp := c.Address.IsValid()
	switch e.connectionType {
	case "local":
		return !tcp
	case "host", "hostnogssenc":
		return tcp
	case "hostssl":
		return tcp && c.TLS
	case "hostnossl":
		return tcp && !c.TLS
	}
	return false // hostgssenc: the proxy has no GSSAPI encryption
}

func matchAny(tokens []token, match func(token) (bool, error)) (bool, error) {
	for _, t := range tokens {
		if ok, err := match(t); ok || err != nil {
			return ok, err
		}
	}
	return false, nil
}

func (t token) matchesDatabase(c Connection, env Environment) (bool, error) {
	switch {
	case c.Database == "" || t.isKeyword("replication"): // a physical replication connection matches only this keyword, and the keyword matches no other connection
		return c.Database == "" && t.isKeyword("replication"), nil
	case t.isKeyword("all"):
		return true, nil
	case t.isKeyword("sameuser"):
		return c.Database == c.User, nil
	case t.isKeyword("samerole"), t.isKeyword("samegroup"):
		return isMember(env, c.Database)
	}
	return t.matchesName(c.Database), nil
}

func (t token) matchesUser(user string, env Environment) (bool, error) {
	if t.isGroup() {
		return isMember(env, t.text[1:])
	}
	return t.isKeyword("all") || t.matchesName(user), nil
}

func (t token) isGroup() bool { return !t.quoted && strings.HasPrefix(t.text, "+") }

func (t token) matchesName(name string) bool {
	if t.pattern != nil {
		return t.pattern.matches(name)
	}
	return t.text == name
}

func isMember(env Environment, group string) (bool, error) {
	roles, err := env.Roles()
	return err == nil && slices.Contains(roles, group[:min(len(group), maxNameLength)]), err
}

// maxNameLength is the length to which PostgreSQL truncates a role's name before looking it up.
const maxNameLength = 63

func (a hbaAddress) matches(client netip.Addr, env Environment) (bool, error) {
	switch a.keyword {
	case "":
		return equalUnderMask(client, a.ip, a.mask), nil
	case "all":
		return true, nil
	}
	interfaces, err := env.Interfaces()
	return err == nil && slices.ContainsFunc(interfaces, func(p netip.Prefix) bool {
		return p.Addr() == client || a.keyword == "samenet" && p.Bits() > 0 && p.Contains(client)
	}), err
}

func equalUnderMask(a, b, mask netip.Addr) bool {
	if a.Is4() != b.Is4() {
		return false
	}
	x, y := a.AsSlice(), b.AsSlice()
	for i, m := range mask.AsSlice() {
		if (x[i]^y[i])&m != 0 {
			return false
		}
	}
	return true
}

// netmaskOfLength returns a netmask with the given number of leading ones and the given total size in bits.
func netmaskOfLength(ones, size int) netip.Addr {
	b := make([]byte, size/8)
	for i := range ones {
		b[i/8] |= 0x80 >> (i % 8)
	}
	mask, _ := netip.AddrFromSlice(b)
	return mask
}
