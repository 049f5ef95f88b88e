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
	credentials map[string]*credential // by user; of those for whom it has a secret
}

// Authenticator authenticates the clients of one proxy. It is safe for concurrent use.
type Authenticator struct {
	ctx    context.Context
	env    Env
	config atomic.Pointer[activeConfig]
	cache  *roleCache

	saltSeed    []byte        // what made-up salts are made of: the same on all proxies, if it can be
	digestKey   []byte        // of the digests of passwords
	verifySlots chan struct{} // has room for as many as may have a server judge a password at once
	throttle    throttle

	memberships   membershipLookup
	forcedSecrets sync.Map // of forcedLogin to *auth.Secret; emptied when the configuration changes

	mu    sync.Mutex
	roles boundedMap[string, *roleState]
}

// roleState is what clients of that name have proved.
type roleState struct {
	secret        *auth.Secret // that opens servers
	confirmedHash string       // what a server keeps of the password, as of when one has let it in

	// The last password that a server has judged, and when.
	acceptedDigest [sha256.Size]byte
	acceptedAt     time.Time
}

// maxConcurrentVerifications bounds how many passwords servers judge at once: each costs them a process.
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
	a.cache.start()
	return a
}

// Stop interrupts the lookup task. The context given to New must have been canceled.
func (a *Authenticator) Stop() { a.cache.stop() }

// LeaveRejectingNode makes the lookup task close its connection if that leads to a node that no
// longer accepts connections. An open connection would delay that server's shutdown.
func (a *Authenticator) LeaveRejectingNode() { a.cache.wake() }

// Configure replaces the configuration. It takes effect at once, also for logins in progress.
func (a *Authenticator) Configure(config Config) {
	a.forcedSecrets.Clear()
	a.config.Store(&activeConfig{config, a.parseCredentials(&config)})
}

// parseCredentials are what the options have of users. Passwords and md5 hashes open servers from now on.
func (a *Authenticator) parseCredentials(config *Config) map[string]*credential {
	credentials := make(map[string]*credential)
	for _, secrets := range []map[string]string{config.Auth.Secrets, config.Passwords} {
		for user, text := range secrets {
			v, err := auth.ParseVerifier(text)
			if err != nil {
				a.env.Log.Warn("the configured password cannot be used", "user", user, "error", err)
			}
			if v.Method() == "" {
				continue // it names the user without a password
			}
			credentials[user] = &credential{Verifier: v, text: text, canLogIn: true}
			addConfiguredPassword(a.RoleSecret(user), v, text)
		}
	}
	return credentials
}

// addConfiguredPassword adds a configured password or md5 hash to a secret. A SCRAM secret cannot be
// used to log in.
func addConfiguredPassword(secret *auth.Secret, v auth.Verifier, text string) {
	switch v.Method() {
	case auth.Password:
		secret.LearnPassword(text)
	case auth.MD5:
		secret.LearnMD5(text)
	}
}

// RoleSecret returns what opens servers for a role.
func (a *Authenticator) RoleSecret(user string) *auth.Secret {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.roleLocked(user).secret
}

// roleLocked returns what is known of a role. Who needs no proof may call himself anything.
func (a *Authenticator) roleLocked(user string) *roleState {
	r := a.roles.get(user)
	if r == nil {
		r = &roleState{secret: auth.NewSecret(user)}
		a.roles.set(user, r)
	}
	return r
}

// Authenticate has a client show that it is who it says. All that clients can get is behind it:
// sessions, replication and the console. Only a cancel request needs nothing but its key.
func (at *Attempt) Authenticate() error {
	config := at.auth.config.Load()
	required, err := at.findRequirement(&config.Auth)
	if err != nil {
		return err
	}
	if at.ip.IsValid() && config.Auth.ClientCert != "" && required.ClientCert != auth.VerifyFull {
		required.ClientCert = config.Auth.ClientCert
	}
	if (required.ClientCert != "" || required.Method == auth.Cert) && (at.tls == nil || len(at.tls.VerifiedChains) == 0) {
		return newRefusal(sqlstate.InvalidAuthorization, "connection requires a valid client certificate", "it has shown no certificate")
	}
	if !config.admitsUser(at) {
		return at.refuseUnlisted(&config.Auth, required.Method)
	}
	if err := at.authenticateByMethod(&config.Auth, required); err != nil {
		return err
	}
	if required.ClientCert == auth.VerifyFull || required.Method == auth.Cert {
		if err := at.checkCertificateName(&config.Auth, required); err != nil {
			return err
		}
	}
	return at.checkDatabase()
}

// admitsUser reports whether the user is listed, or need not be.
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
	case auth.Trust, auth.Cert: // Authenticate checks the certificate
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
		return at.authenticateByCredential(cred, required.Method)
	default:
		return at.authenticateAuto()
	}
}

// allowsCleartext reports whether the method password may ask this client, wherever it is. An hba
// file says so itself, by the connection type of the entry.
func (o *Options) allowsCleartext(at *Attempt) bool {
	return at.tls != nil || o.PasswordWithoutTLS || o.HBA != nil
}

// authenticateAuto is the method auto.
func (at *Attempt) authenticateAuto() error {
	// That a server asks nothing of the client's own role, which need not even exist, does not
	// entitle the client to a forced user's privileges.
	if at.local && !at.hasForcedUser() {
		if open, err := at.isTrusted(); open || err != nil {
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
	return at.authenticateByCredential(cred, auth.Auto)
}

// findCredential returns what the client's proof is held against.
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
		at.account, cred, err = at.auth.cache.lookUp(&at.client, at.key, true)
		if err == nil && cred == nil {
			err = errNoNode
		}
		return err
	}
	err := lookUp(placement.NoNode)
	if err != nil && !at.Console { // which is for the time when no server answers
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
	if ok, err := at.mapsToUser(o, required, name, o.Certificates); ok || err != nil {
		return err
	}
	return authenticationError(at, required.Method, "its certificate is for "+name)
}

// mapsToUser reports whether a system user's or certificate's name may log in as the client's
// user: by the required map if there is one, else by equality or by the user's aliases.
func (at *Attempt) mapsToUser(o *Options, required auth.Requirement, name string, aliases map[string][]string) (bool, error) {
	switch {
	case name == "":
		return false, nil
	case required.Map != "":
		return o.UserMaps.Allows(required.Map, name, at.key.user, loginEnvironment{at})
	}
	return name == at.key.user || slices.Contains(aliases[at.key.user], name), nil
}

// refusal is what a client that has not proved itself is told, and why it really is refused,
// which is for the log.
type refusal struct {
	clientErr *wire.Error
	reason    string
}

func (r *refusal) Error() string { return r.reason }
func (r *refusal) Unwrap() error { return r.clientErr }

func newRefusal(code, message, reason string) *refusal {
	return &refusal{&wire.Error{Severity: "FATAL", Code: code, Message: message}, reason}
}
