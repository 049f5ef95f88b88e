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

// The proxy verifies a client's password against the hash that the servers store (credential.go).
// From the client's SCRAM proof it recovers the ClientKey, with which it can log in to every server
// that stores the same SCRAM verifier (auth.Secret). The proxy keeps one key per salt, so it can
// still log in to a follower that has not replayed a password change yet. The first time a hash is
// used, the proxy also logs in to a server to confirm the hash. Otherwise a client that the servers
// would reject could get in through a pooled connection.

// Options says how clients authenticate. The zero value chooses a method for each client
// automatically.
type Options struct {
	// Method is the authentication method for clients that match no rule. The default is auth.Auto.
	Method auth.Method
	Rules  []auth.Rule // the first matching rule applies

	// parsed pg_hba.conf-style file; if not nil, it is used instead of the Method and Rules fields
	HBA      *auth.HBA
	UserMaps *auth.UserMaps // the user name maps (pg_ident.conf) that the map= option of HBA entries refers to

	// refuse users that have no entry in the Secrets map or among the configured passwords
	ListedUsersOnly bool
	// the client certificate check that every TCP client must pass, in addition to its
	// authentication method
	ClientCert         auth.ClientCert
	PasswordWithoutTLS bool // the method "password" may ask for a cleartext password even from remote clients without TLS

	// Lookup says how the monitoring role reads password hashes. "auto" or "" uses pg_authid or a
	// known PgBouncer lookup function, whichever that role has access to. "off" disables the
	// lookup. Any other value is a query that returns the name and password hash of the role $1,
	// like PgBouncer's auth_query.
	Lookup string
	// Secrets maps a role to its password, MD5 hash or SCRAM verifier. The proxy does not read a
	// password hash from the servers for these roles, or for roles with a configured password.
	Secrets map[string]string
	// Certificates maps a role to the certificate common names that may log in as it, in addition
	// to the role's own name.
	Certificates map[string][]string
	// SystemUsers maps a role to the operating system users that may log in as it by peer
	// authentication, in addition to the user with the role's name.
	SystemUsers map[string][]string

	// Recheck is how long the proxy relies on a successful server login, made to verify a cleartext
	// password or to test a login, before it asks a server again. 0 means 30 seconds.
	Recheck time.Duration
	// Strangers is the maximum number of connected clients that have not authenticated yet. 0 means
	// a quarter of the limit on clients, or 1000 if there is no such limit.
	Strangers int
}

const defaultRecheck = 30 * time.Second

// Env holds the parts of the proxy that an Authenticator depends on. All fields are required.
type Env struct {
	Board   *topology.Board
	Watcher *lagwatch.Watcher // provides the monitoring role's credentials and verifies the identity of servers
	Pool    *pool.Pool
	Loop    *reactor.Loop // runs the task that looks up roles

	// SaltSeed determines the SCRAM salts that are shown for roles that do not exist. It should be
	// secret and equal on all proxies. If it is empty, a random seed is used.
	SaltSeed string

	Closing    *atomic.Bool    // true once the proxy has begun to shut down
	Background *sync.WaitGroup // counts the Authenticator's task and goroutines

	Log          *slog.Logger
	WarnRepeated func(message string, args ...any) // logs a warning that may recur at every login

	// Counters of refused logins, of logins that were delayed after many wrong passwords, and of
	// role lookups.
	Refused, Delayed, Lookups *atomic.Uint64
}

// Config is the part of an Authenticator's configuration that a reload can change.
type Config struct {
	Auth Options
	// configured passwords by user name; they take precedence over Options.Secrets
	Passwords map[string]string
	ServerTLS *backend.TLS // for all connections to servers
}

// activeConfig is a Config with its passwords parsed. It is immutable.
type activeConfig struct {
	Config
	// the configured passwords and password hashes, by user name
	credentials map[string]*credential
}

// Authenticator authenticates the clients of one proxy. It is safe for concurrent use.
type Authenticator struct {
	ctx    context.Context
	env    Env
	config atomic.Pointer[activeConfig]
	cache  *roleCache

	saltSeed    []byte        // seeds the fake SCRAM salts that are shown for roles that do not exist
	digestKey   []byte        // random HMAC key for digests of cleartext passwords
	verifySlots chan struct{} // semaphore that limits concurrent server logins that verify a password
	throttle    throttle

	memberships membershipLookup
	// *auth.Secret values for the server roles and passwords that databases are configured with;
	// cleared when the configuration changes
	forcedSecrets sync.Map

	mu    sync.Mutex
	roles boundedMap[string, *roleState]
}

// roleState is what the proxy has learned from the successful logins of one role. It is guarded by
// Authenticator.mu.
type roleState struct {
	secret        *auth.Secret // the credentials with which the proxy logs in to servers as this role
	confirmedHash string       // the password hash that a server last confirmed

	// The digest of the last cleartext password that a server accepted, and the time of that login.
	acceptedDigest [sha256.Size]byte
	acceptedAt     time.Time
}

// maxConcurrentVerifications bounds the logins that verify a password on a server at the same time.
// Each costs the server a process.
const maxConcurrentVerifications = 8

// New returns an Authenticator and starts its lookup task. To shut it down, cancel ctx, call Stop
// and wait for env.Background.
func New(ctx context.Context, env Env, config Config) *Authenticator {
	a := &Authenticator{
		ctx: ctx, env: env, roles: newBoundedMap[string, *roleState](maxAccounts),
		saltSeed: []byte(env.SaltSeed), digestKey: make([]byte, sha256.Size), verifySlots: make(chan struct{}, maxConcurrentVerifications),
		throttle: throttle{counts: newBoundedMap[netip.Addr, *failureCount](maxThrottledAddresses)},
	}
	_, _ = rand.Read(a.digestKey) // never fails
	if len(a.saltSeed) == 0 {
		a.saltSeed = a.digestKey
	}
	a.Configure(config)
	a.cache = newRoleCache(a, env.Loop)
	a.cache.startLookupTask()
	return a
}

// Stop interrupts the lookup task. The context given to New must have been canceled.
func (a *Authenticator) Stop() { a.cache.stopLookupTask() }

// CloseLookupConnIfServerStopping closes the connection that looks up roles if its server no longer accepts
// connections, because an open connection would delay that server's shutdown. The connection is
// closed asynchronously.
func (a *Authenticator) CloseLookupConnIfServerStopping() { a.cache.wakeLookupTask() }

// Configure replaces the configuration. It takes effect at once, also for logins in progress.
func (a *Authenticator) Configure(config Config) {
	a.forcedSecrets.Clear()
	a.config.Store(&activeConfig{config, a.parseCredentials(&config)})
}

// parseCredentials returns the credentials of the users that have a configured password or hash. It
// also adds passwords and MD5 hashes to the roles' secrets, for logging in to servers.
func (a *Authenticator) parseCredentials(config *Config) map[string]*credential {
	credentials := make(map[string]*credential)
	for _, secrets := range []map[string]string{config.Auth.Secrets, config.Passwords} {
		for user, text := range secrets {
			v, err := auth.ParseVerifier(text)
			if err != nil {
				a.env.Log.Warn("invalid configured password", "user", user, "error", err)
			}
			if v.Method() == "" {
				continue // the user is listed without a usable password
			}
			credentials[user] = &credential{Verifier: v, text: text, canLogIn: true}
			addConfiguredPassword(a.RoleSecret(user), v, text)
		}
	}
	return credentials
}

// addConfiguredPassword adds a configured password or MD5 hash to the credentials for server
// logins. It ignores a SCRAM verifier, which cannot be used to log in.
func addConfiguredPassword(secret *auth.Secret, v auth.Verifier, text string) {
	switch v.Method() {
	case auth.Password:
		secret.LearnPassword(text)
	case auth.MD5:
		secret.LearnMD5(text)
	}
}

// RoleSecret returns the credentials with which the proxy logs in to servers as the given user. All
// of the role's sessions share them.
func (a *Authenticator) RoleSecret(user string) *auth.Secret {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.getOrCreateRoleStateLocked(user).secret
}

// getOrCreateRoleStateLocked returns the state of a role, creating it if necessary. The caller must hold a.mu. The
// map is bounded because a client that needs no password can claim any name.
func (a *Authenticator) getOrCreateRoleStateLocked(user string) *roleState {
	r := a.roles.get(user)
	if r == nil {
		r = &roleState{secret: auth.NewSecret(user)}
		a.roles.set(user, r)
	}
	return r
}

// Authenticate verifies the client's identity by the configured method, and checks that the client
// may use the database. It must succeed before the client gets a session, a replication connection
// or the console. Only cancel requests bypass it, because their secret key is enough. It does not
// send AuthenticationOk.
func (at *Attempt) Authenticate() error {
	config := at.auth.config.Load()
	required, err := at.findAuthRequirement(&config.Auth)
	if err != nil {
		return err
	}
	if at.ip.IsValid() && config.Auth.ClientCert != "" && required.ClientCert != auth.VerifyFull {
		required.ClientCert = config.Auth.ClientCert
	}
	if (required.ClientCert != "" || required.Method == auth.Cert) && (at.tls == nil || len(at.tls.VerifiedChains) == 0) {
		return newLoginRefusedError(sqlstate.InvalidAuthorization, "connection requires a valid client certificate", "the client presented no certificate")
	}
	if !config.admitsUser(at) {
		return at.refuseUnlistedUser(&config.Auth, required.Method)
	}
	if err := at.authenticateByMethod(&config.Auth, required); err != nil {
		return err
	}
	if required.ClientCert == auth.VerifyFull || required.Method == auth.Cert {
		if err := at.checkCertificateName(&config.Auth, required); err != nil {
			return err
		}
	}
	return at.checkDatabaseAccess()
}

// admitsUser reports whether the user is listed in the configuration, or unlisted users are
// allowed.
func (config *Config) admitsUser(at *Attempt) bool {
	listedOnly := config.Auth.ListedUsersOnly
	if at.Policy.ListedUsersOnly != nil {
		listedOnly = *at.Policy.ListedUsersOnly
	}
	_, inUsers := config.Passwords[at.key.user]
	_, inFile := config.Auth.Secrets[at.key.user]
	return !listedOnly || inUsers || inFile
}

func (at *Attempt) authenticateByMethod(o *Options, required auth.Requirement) error {
	switch required.Method {
	case auth.Trust, auth.Cert: // the caller checks the client certificate afterwards
		return nil
	case auth.Peer:
		return at.authenticatePeer(o, required)
	case auth.Password:
		return at.authenticateCleartext(o.allowsCleartext(at))
	case auth.SCRAM, auth.MD5:
		cred, err := at.findCredential()
		if err != nil {
			return err
		}
		return at.authenticateWithSCRAMOrMD5(cred, required.Method)
	default:
		return at.authenticateAuto()
	}
}

// allowsCleartext reports whether this client may be asked for a cleartext password even if it is
// on another host. With an hba file it always may, because the matching entry (host or hostssl) has
// already decided whether TLS is required.
func (o *Options) allowsCleartext(at *Attempt) bool {
	return at.tls != nil || o.PasswordWithoutTLS || o.HBA != nil
}

// authenticateAuto implements the authentication method "auto". A local client needs no password if
// the servers trust this host. Other clients use SCRAM or MD5, or a cleartext password if the proxy
// cannot read password hashes.
func (at *Attempt) authenticateAuto() error {
	// Skip the trust check if the configuration forces another server role. A server may trust the
	// name that the client sent, even if no such role exists, and that must not give the client the
	// forced role's privileges.
	if at.local && !at.hasForcedUser() {
		if open, err := at.isTrustedWithoutPassword(); open || err != nil {
			return err
		}
	}
	cred, err := at.findCredential()
	switch {
	case err != nil:
		return err
	case cred.unreadable:
		return at.authenticateCleartext(at.tls != nil && at.client.VerifiableCert)
	}
	return at.authenticateWithSCRAMOrMD5(cred, auth.Auto)
}

// findCredential returns the password or hash to verify the client against. It comes from the
// configuration if the user has an entry there, and otherwise from a server.
func (at *Attempt) findCredential() (*credential, error) {
	if cred := at.auth.config.Load().credentials[at.key.user]; cred != nil {
		return cred, nil
	}
	if at.credential != nil {
		return at.credential, nil
	}
	var cred *credential
	lookUp := func(int) (err error) {
		at.lookedUpAt = time.Now()
		at.account, cred, err = at.auth.cache.lookUpAccountAndCredential(&at.client, at.key, true)
		if err == nil && cred == nil {
			err = errNoNode
		}
		return err
	}
	err := lookUp(placement.NoNode)
	// a console login does not wait for a server, because operators need the console during outages
	if err != nil && !at.Console {
		err = at.client.Host.OnAnyNode(lookUp)
	}
	return cred, err
}

// checkCertificateName checks that the client's verified certificate belongs to the user.
func (at *Attempt) checkCertificateName(o *Options, required auth.Requirement) error {
	name, err := auth.CertificateName(at.tls.VerifiedChains[0][0], required.UseDN)
	if err != nil {
		return authenticationError(at, required.Method, err.Error())
	}
	if ok, err := at.isExternalNameMappedToUser(o, required, name, o.Certificates); ok || err != nil {
		return err
	}
	return authenticationError(at, required.Method, "the client's certificate is for "+name)
}

// isExternalNameMappedToUser reports whether an external name (an operating system user or a name in a certificate)
// may log in as the role that the client requested. If the authentication rule names a user name
// map, the map decides. Otherwise the name must equal the role's name or one of its aliases.
func (at *Attempt) isExternalNameMappedToUser(o *Options, required auth.Requirement, name string, aliases map[string][]string) (bool, error) {
	switch {
	case name == "":
		return false, nil
	case required.Map != "":
		return o.UserMaps.Allows(required.Map, name, at.key.user, loginEnvironment{at})
	}
	return name == at.key.user || slices.Contains(aliases[at.key.user], name), nil
}

// refusal is the error for a refused login. clientErr is sent to the client; reason is the real
// cause, which only the log may reveal.
type refusal struct {
	clientErr *wire.Error
	reason    string
}

func (r *refusal) Error() string { return r.reason }
func (r *refusal) Unwrap() error { return r.clientErr }

func newLoginRefusedError(code, message, reason string) *refusal {
	return &refusal{&wire.Error{Severity: "FATAL", Code: code, Message: message}, reason}
}
