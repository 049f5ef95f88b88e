package session

import (
	"crypto/rand"
	"crypto/sha256"
	"net"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/lsnproxy/lsnproxy/internal/auth"
	"github.com/lsnproxy/lsnproxy/internal/sqlstate"
	"github.com/lsnproxy/lsnproxy/wire"
)

// What clients prove themselves by is made of what the servers keep of the password
// (auth_lookup.go). The proof tells a key that opens every server which keeps the same
// (auth.Secret). Keys are known by their salt, so a follower that does not know of a new
// password yet takes the old key. What was proved against something new is confirmed by a server
// once, or a warm pool would let in whom no server would.

// Auth says how clients prove who they are. The zero value finds out how each can.
type Auth struct {
	// Method is for those whom none of Rules names; "" is auth.Auto.
	Method auth.Method
	Rules  []auth.Rule // the first that matches counts

	HBA      *auth.HBA      // replaces Method and Rules; nil: none
	UserMaps *auth.UserMaps // for its option map

	ListedUsersOnly    bool            // refuse users that are in neither Secrets nor Options.Passwords
	ClientCert         auth.ClientCert // required of every TCP client, in addition to its method
	PasswordWithoutTLS bool            // the method password also asks clients on other hosts that do not use TLS

	// Lookup is how secrets are read with the monitor's login: "auto" or "" by any way that is
	// open to it, "off" not at all, or by a query that returns name and secret of the role $1,
	// like PgBouncer's auth_query.
	Lookup string
	// Secrets are those of roles that are not to be looked up: a password, or what a server
	// keeps of one. Passwords count like them.
	Secrets map[string]string
	// Certificates are the common names that a role may come with beside its own.
	Certificates map[string][]string
	// SystemUsers are those that a role may come as by a Unix socket, beside the one of its name.
	SystemUsers map[string][]string

	// Recheck is how long the word of a server on a password that came in clear counts; 0: 30s.
	Recheck time.Duration
	// Strangers is how many clients may be there at once that have not proved anything; 0: a
	// quarter of Clients, or 1000 if there is no limit to those.
	Strangers int
}

const (
	defaultRecheck   = 30 * time.Second
	defaultStrangers = 1000
)

// entrance is what decides who may come in.
type entrance struct {
	accounts *registry
	gate     *gate
	away     atomic.Pointer[net.Addr] // where tests have all clients come from; else nil
}

// gate is what the server keeps to have clients prove who they are.
type gate struct {
	made     []byte        // what made-up salts are made of: the same on all proxies, if it can be
	key      []byte        // of the digests of passwords
	judging  chan struct{} // has room for as many as may have a server judge a password at once
	failures failures

	memberships membershipLookup
	forced      sync.Map // of forcedLogin to *auth.Secret; emptied when the configuration changes

	mu    sync.Mutex
	roles map[string]*role
}

// role is what clients of that name have proved.
type role struct {
	secret    *auth.Secret // that opens servers
	confirmed string       // what a server keeps of the password, as of when one has let it in

	// The last password that a server has judged, and when.
	judged [sha256.Size]byte
	at     time.Time
}

// judges bounds how many passwords servers judge at once: each costs them a process.
const judges = 8

func newGate(o *Options) *gate {
	g := &gate{
		roles: make(map[string]*role),
		made:  []byte(o.Monitor.Password), key: make([]byte, sha256.Size), judging: make(chan struct{}, judges),
		failures: failures{by: make(map[netip.Addr]*blame)},
	}
	_, _ = rand.Read(g.key) // never fails
	if len(g.made) == 0 {
		g.made = g.key
	}
	return g
}

// secretOf returns what opens servers for a role.
func (g *gate) secretOf(user string) *auth.Secret {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.roleLocked(user).secret
}

// roleLocked returns what is known of a role. Who needs no proof may call himself anything.
func (g *gate) roleLocked(user string) *role {
	r := g.roles[user]
	if r == nil {
		if len(g.roles) >= maxAccounts {
			for any := range g.roles {
				delete(g.roles, any)
				break
			}
		}
		r = &role{secret: auth.NewSecret(user)}
		g.roles[user] = r
	}
	return r
}

// authenticate has a client show that it is who it says. All that clients can get is behind it:
// sessions, replication and the console. Only a cancel request needs nothing but its key.
func (s *session) authenticate(c *claim) error {
	o := s.srv.options()
	required, err := s.findRequirement(&o.Auth, c)
	if err != nil {
		return err
	}
	if c.from.IsValid() && o.Auth.ClientCert != "" && required.ClientCert != auth.VerifyFull {
		required.ClientCert = o.Auth.ClientCert
	}
	if (required.ClientCert != "" || required.Method == auth.Cert) && (c.tls == nil || len(c.tls.VerifiedChains) == 0) {
		return refuse(sqlstate.InvalidAuthorization, "connection requires a valid client certificate", "it has shown no certificate")
	}
	if !o.admitsUser(c) {
		return s.refuseUnlisted(&o.Auth, c, required.Method)
	}
	if err := s.proveByMethod(&o.Auth, c, required); err != nil {
		return err
	}
	if required.ClientCert == auth.VerifyFull || required.Method == auth.Cert {
		if err := s.checkCertificateName(&o.Auth, c, required); err != nil {
			return err
		}
	}
	return c.checkDatabase()
}

// admitsUser reports whether the user is listed, or need not be.
func (o *Options) admitsUser(c *claim) bool {
	listedOnly := o.Auth.ListedUsersOnly
	if c.policy.ListedUsersOnly != nil {
		listedOnly = *c.policy.ListedUsersOnly
	}
	_, inUsers := o.Passwords[c.key.user]
	_, inFile := o.Auth.Secrets[c.key.user]
	return !listedOnly || inUsers || inFile
}

func (s *session) proveByMethod(o *Auth, c *claim, required auth.Requirement) error {
	switch required.Method {
	case auth.Trust, auth.Cert: // authenticate checks the certificate
		return nil
	case auth.Peer:
		return s.proveByPeer(o, c, required)
	case auth.Password:
		return s.proveInClear(c, o.allowsCleartext(c))
	case auth.SCRAM, auth.MD5:
		k, err := s.credentialOf(c)
		if err != nil {
			return err
		}
		return s.proveBySecret(c, k, required.Method)
	default:
		return s.proveSomehow(c)
	}
}

// allowsCleartext reports whether the method password may ask this client, wherever it is. An hba
// file says so itself, by the connection type of the entry.
func (o *Auth) allowsCleartext(c *claim) bool {
	return c.tls != nil || o.PasswordWithoutTLS || o.HBA != nil
}

// proveSomehow is the method auto.
func (s *session) proveSomehow(c *claim) error {
	// That a server asks nothing of the client's own role, which need not even exist, does not
	// entitle the client to a forced user's privileges.
	if c.sameHost && !c.hasForcedUser() {
		if open, err := s.isOpen(c); open || err != nil {
			return err
		}
	}
	k, err := s.credentialOf(c)
	switch {
	case err != nil:
		return err
	case k.unreadable:
		return s.proveInClear(c, c.tls != nil && s.facade.genuine)
	}
	return s.proveBySecret(c, k, auth.Auto)
}

// credentialOf returns what the client's proof is held against.
func (s *session) credentialOf(c *claim) (*credential, error) {
	if k := s.srv.options().known[c.key.user]; k != nil {
		return k, nil
	}
	if c.credential != nil {
		return c.credential, nil
	}
	var k *credential
	ask := func(int) (err error) {
		c.asked = time.Now()
		c.account, k, err = s.srv.accounts.inquire(s, c.key, true)
		if err == nil && k == nil {
			err = errNoNode
		}
		return err
	}
	err := ask(noNode)
	if err != nil && !c.console { // which is for the time when no server answers
		err = s.withServing(ask)
	}
	return k, err
}

// checkCertificateName checks that the client's verified certificate belongs to the user.
func (s *session) checkCertificateName(o *Auth, c *claim, required auth.Requirement) error {
	name, err := auth.CertificateName(c.tls.VerifiedChains[0][0], required.UseDN)
	if err != nil {
		return authenticationFailed(c, required.Method, err.Error())
	}
	if ok, err := s.mapsToUser(o, c, required, name, o.Certificates); ok || err != nil {
		return err
	}
	return authenticationFailed(c, required.Method, "its certificate is for "+name)
}

// mapsToUser reports whether a system user's or certificate's name may log in as the client's
// user: by the required map if there is one, else by equality or by the user's aliases.
func (s *session) mapsToUser(o *Auth, c *claim, required auth.Requirement, name string, aliases map[string][]string) (bool, error) {
	switch {
	case name == "":
		return false, nil
	case required.Map != "":
		return o.UserMaps.Allows(required.Map, name, c.key.user, loginEnvironment{s, c})
	}
	return name == c.key.user || slices.Contains(aliases[c.key.user], name), nil
}

// refusal is what a client that has not proved itself is told, and why it really is refused,
// which is for the log.
type refusal struct {
	told *wire.Error
	why  string
}

func (r *refusal) Error() string { return r.why }
func (r *refusal) Unwrap() error { return r.told }

func refuse(code, message, why string) *refusal {
	return &refusal{&wire.Error{Severity: "FATAL", Code: code, Message: message}, why}
}
