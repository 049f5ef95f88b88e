package login

import (
	"context"
	"crypto/rand"
	"crypto/sha256"
	"log/slog"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/lsnproxy/lsnproxy/backend"
	"github.com/lsnproxy/lsnproxy/internal/auth"
	"github.com/lsnproxy/lsnproxy/internal/placement"
	"github.com/lsnproxy/lsnproxy/internal/sqlstate"
	"github.com/lsnproxy/lsnproxy/lagwatch"
	"github.com/lsnproxy/lsnproxy/pool"
	"github.com/lsnproxy/lsnproxy/reactor"
	"github.com/lsnproxy/lsnproxy/topology"
	"github.com/lsnproxy/lsnproxy/wire"
)

// What clients prove themselves by is made of what the servers keep of the password
// (auth_lookup.go). The proof tells a key that opens every server which keeps the same
// (auth.Secret). Keys are known by their salt, so a follower that does not know of a new
// password yet takes the old key. What was proved against something new is confirmed by a server
// once, or a warm pool would let in whom no server would.

// Options says how clients prove who they are. The zero value finds out how each can.
type Options struct {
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

const defaultRecheck = 30 * time.Second

// Env is what an Authenticator uses of the rest of the proxy. All fields are required.
type Env struct {
	Board   *topology.Board
	Watcher *lagwatch.Watcher // provides the monitor's login and verifies the identity of servers
	Pool    *pool.Pool
	Loop    *reactor.Loop // runs the task that looks up roles

	// SaltSeed determines the SCRAM salts that are shown for roles that do not exist. It should be
	// secret and equal on all proxies. If it is empty, a random seed is used.
	SaltSeed string

	Closing    *atomic.Bool    // true once the proxy has begun to shut down
	Background *sync.WaitGroup // counts the Authenticator's task and goroutines

	Log          *slog.Logger
	WarnRepeated func(message string, args ...any) // logs a warning that may recur at every login

	// Counters of refused logins, of responses that the throttle delayed, and of role lookups.
	Refused, Delayed, Lookups *atomic.Uint64
}

// Config is the part of an Authenticator's configuration that a reload can change.
type Config struct {
	Auth      Options
	Passwords map[string]string // by user; these take precedence over Options.Secrets
	ServerTLS *backend.TLS      // for all connections to servers
}

// activeConfig is a Config with its passwords parsed. It is immutable.
type activeConfig struct {
	Config
	known map[string]*credential // by user; of those for whom it has a secret
}

// Authenticator authenticates the clients of one proxy. It is safe for concurrent use.
type Authenticator struct {
	ctx      context.Context
	env      Env
	config   atomic.Pointer[activeConfig]
	accounts *registry

	made     []byte        // what made-up salts are made of: the same on all proxies, if it can be
	key      []byte        // of the digests of passwords
	judging  chan struct{} // has room for as many as may have a server judge a password at once
	failures failures

	memberships membershipLookup
	forced      sync.Map // of forcedLogin to *auth.Secret; emptied when the configuration changes

	mu    sync.Mutex
	roles boundedMap[string, *role]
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

// New returns an Authenticator and starts its lookup task. To shut it down, cancel ctx, call Stop
// and wait for env.Background.
func New(ctx context.Context, env Env, config Config) *Authenticator {
	g := &Authenticator{
		ctx: ctx, env: env, roles: newBoundedMap[string, *role](maxAccounts),
		made: []byte(env.SaltSeed), key: make([]byte, sha256.Size), judging: make(chan struct{}, judges),
		failures: failures{by: newBoundedMap[netip.Addr, *blame](maxBlamed)},
	}
	_, _ = rand.Read(g.key) // never fails
	if len(g.made) == 0 {
		g.made = g.key
	}
	g.Configure(config)
	g.accounts = newRegistry(g, env.Loop)
	g.accounts.start()
	return g
}

// Stop interrupts the lookup task. The context given to New must have been canceled.
func (g *Authenticator) Stop() { g.accounts.stop() }

// LeaveRejectingNode makes the lookup task close its connection if that leads to a node that no
// longer accepts connections. An open connection would delay that server's shutdown.
func (g *Authenticator) LeaveRejectingNode() { g.accounts.look() }

// Configure replaces the configuration. It takes effect at once, also for logins in progress.
func (g *Authenticator) Configure(config Config) {
	g.forced.Clear()
	g.config.Store(&activeConfig{config, g.credentials(&config)})
}

// credentials are what the options have of users. Passwords and md5 hashes open servers from now on.
func (g *Authenticator) credentials(o *Config) map[string]*credential {
	known := make(map[string]*credential)
	for _, secrets := range []map[string]string{o.Auth.Secrets, o.Passwords} {
		for user, text := range secrets {
			v, err := auth.ParseVerifier(text)
			if err != nil {
				g.env.Log.Warn("the configured password cannot be used", "user", user, "error", err)
			}
			if v.Method() == "" {
				continue // it names the user without a password
			}
			known[user] = &credential{Verifier: v, text: text, may: true}
			learnConfigured(g.RoleSecret(user), v, text)
		}
	}
	return known
}

// learnConfigured adds a configured password or md5 hash to a secret. A SCRAM secret cannot be
// used to log in.
func learnConfigured(secret *auth.Secret, v auth.Verifier, text string) {
	switch v.Method() {
	case auth.Password:
		secret.LearnPassword(text)
	case auth.MD5:
		secret.LearnMD5(text)
	}
}

// RoleSecret returns what opens servers for a role.
func (g *Authenticator) RoleSecret(user string) *auth.Secret {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.roleLocked(user).secret
}

// roleLocked returns what is known of a role. Who needs no proof may call himself anything.
func (g *Authenticator) roleLocked(user string) *role {
	r := g.roles.get(user)
	if r == nil {
		r = &role{secret: auth.NewSecret(user)}
		g.roles.set(user, r)
	}
	return r
}

// Authenticate has a client show that it is who it says. All that clients can get is behind it:
// sessions, replication and the console. Only a cancel request needs nothing but its key.
func (c *Attempt) Authenticate() error {
	o := c.auth.config.Load()
	required, err := c.findRequirement(&o.Auth)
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
		return c.refuseUnlisted(&o.Auth, required.Method)
	}
	if err := c.proveByMethod(&o.Auth, required); err != nil {
		return err
	}
	if required.ClientCert == auth.VerifyFull || required.Method == auth.Cert {
		if err := c.checkCertificateName(&o.Auth, required); err != nil {
			return err
		}
	}
	return c.checkDatabase()
}

// admitsUser reports whether the user is listed, or need not be.
func (o *Config) admitsUser(c *Attempt) bool {
	listedOnly := o.Auth.ListedUsersOnly
	if c.Policy.ListedUsersOnly != nil {
		listedOnly = *c.Policy.ListedUsersOnly
	}
	_, inUsers := o.Passwords[c.key.user]
	_, inFile := o.Auth.Secrets[c.key.user]
	return !listedOnly || inUsers || inFile
}

func (c *Attempt) proveByMethod(o *Options, required auth.Requirement) error {
	switch required.Method {
	case auth.Trust, auth.Cert: // Authenticate checks the certificate
		return nil
	case auth.Peer:
		return c.proveByPeer(o, required)
	case auth.Password:
		return c.proveInClear(o.allowsCleartext(c))
	case auth.SCRAM, auth.MD5:
		k, err := c.credentialOf()
		if err != nil {
			return err
		}
		return c.proveBySecret(k, required.Method)
	default:
		return c.proveSomehow()
	}
}

// allowsCleartext reports whether the method password may ask this client, wherever it is. An hba
// file says so itself, by the connection type of the entry.
func (o *Options) allowsCleartext(c *Attempt) bool {
	return c.tls != nil || o.PasswordWithoutTLS || o.HBA != nil
}

// proveSomehow is the method auto.
func (c *Attempt) proveSomehow() error {
	// That a server asks nothing of the client's own role, which need not even exist, does not
	// entitle the client to a forced user's privileges.
	if c.sameHost && !c.hasForcedUser() {
		if open, err := c.isOpen(); open || err != nil {
			return err
		}
	}
	k, err := c.credentialOf()
	switch {
	case err != nil:
		return err
	case k.unreadable:
		return c.proveInClear(c.tls != nil && c.client.VerifiableCert)
	}
	return c.proveBySecret(k, auth.Auto)
}

// credentialOf returns what the client's proof is held against.
func (c *Attempt) credentialOf() (*credential, error) {
	if k := c.auth.config.Load().known[c.key.user]; k != nil {
		return k, nil
	}
	if c.credential != nil {
		return c.credential, nil
	}
	var k *credential
	ask := func(int) (err error) {
		c.asked = time.Now()
		c.account, k, err = c.auth.accounts.inquire(&c.client, c.key, true)
		if err == nil && k == nil {
			err = errNoNode
		}
		return err
	}
	err := ask(placement.NoNode)
	if err != nil && !c.Console { // which is for the time when no server answers
		err = c.client.Host.OnAnyNode(ask)
	}
	return k, err
}

// checkCertificateName checks that the client's verified certificate belongs to the user.
func (c *Attempt) checkCertificateName(o *Options, required auth.Requirement) error {
	name, err := auth.CertificateName(c.tls.VerifiedChains[0][0], required.UseDN)
	if err != nil {
		return authenticationFailed(c, required.Method, err.Error())
	}
	if ok, err := c.mapsToUser(o, required, name, o.Certificates); ok || err != nil {
		return err
	}
	return authenticationFailed(c, required.Method, "its certificate is for "+name)
}

// mapsToUser reports whether a system user's or certificate's name may log in as the client's
// user: by the required map if there is one, else by equality or by the user's aliases.
func (c *Attempt) mapsToUser(o *Options, required auth.Requirement, name string, aliases map[string][]string) (bool, error) {
	switch {
	case name == "":
		return false, nil
	case required.Map != "":
		return o.UserMaps.Allows(required.Map, name, c.key.user, loginEnvironment{c})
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
