package checkout

import (
	"cmp"
	"slices"
	"weak"

	"github.com/lsnproxy/lsnproxy/backend"
	"github.com/lsnproxy/lsnproxy/internal/auth"
	"github.com/lsnproxy/lsnproxy/internal/greeting"
	"github.com/lsnproxy/lsnproxy/internal/login"
	"github.com/lsnproxy/lsnproxy/pool"
	"github.com/lsnproxy/lsnproxy/topology"
)

// Spec describes which server connections a session may use, and caches the pool group for each
// node. While a client logs in, its Spec is private. Afterwards, sessions on the same event
// loop share one Spec if their login parameters are equal.
type Spec struct {
	Login            backend.Login
	Fingerprint      string               // identifies the combination of login.User and login.Params
	MinDialTime      topology.Instant     // connections dialed before this instant are not used
	groups           []*pool.Group        // indexed by node
	ClientUser       string               // the user name that the client sent, if the configuration replaces it with login.User
	ClosedHomes      *greeting.ClosedPIDs // server process IDs of the account's recently disconnected clients; nil after a take-over
	leaderLoginTrial *login.TrialLogin    // the latest test of whether the leader still accepts these credentials
}

// ClientName returns the user name that the client has logged in with.
func (a *Spec) ClientName() string { return cmp.Or(a.ClientUser, a.Login.User) }

// emptySpec is the Spec of a client that has not logged in yet.
var emptySpec = new(Spec)

// specKey is the map key under which sessions with equal login parameters share a Spec. The
// fingerprint field covers the user name.
type specKey struct {
	database, dbname, fingerprint, clientUser string

	MinDialTime topology.Instant
	secret      *auth.Secret
	tls         *backend.TLS
	triggers    bool
}

// SpecCache holds the Spec values that the sessions of one event loop share. The pointers
// are weak, so that a pool group can be freed when its last session ends.
type SpecCache map[specKey]weak.Pointer[Spec]

// maxSpecs bounds a SpecCache, because clients can send any number of different startup
// parameters.
const maxSpecs = 1000

// intern returns the cached Spec that equals a. If there is none, it caches and returns a.
func (cache SpecCache) intern(a *Spec) *Spec {
	l := &a.Login
	key := specKey{l.Database, l.DBName, a.Fingerprint, a.ClientUser, a.MinDialTime, l.Secret, l.TLS, l.Triggers}
	if shared := cache[key].Value(); shared != nil {
		return shared
	}
	if len(cache) >= maxSpecs {
		clear(cache)
	}
	cache[key] = weak.Make(a)
	return a
}

// SetLogin starts over with a private Spec for the given login.
func (s *Source) SetLogin(login backend.Login) {
	s.Spec = &Spec{Login: login, Fingerprint: greeting.Fingerprint(login.User, login.Params)}
}

// Share replaces Spec with an equal copy that
// is shared between sessions, and creates the pool group for every node. The shared copy must not
// be modified.
func (s *Source) Share(cache SpecCache) {
	s.Spec = cache.intern(s.Spec)
	nodes := s.cluster.Board.View().Nodes
	for i := range nodes {
		if nodes[i].State != topology.Removed {
			s.Group(i)
		}
	}
}

// SetCredentials changes what new connections are opened with.
func (s *Source) SetCredentials(tls *backend.TLS, secret *auth.Secret, cache SpecCache) {
	if login := &s.Spec.Login; login.TLS != tls || login.Secret != secret {
		own := *s.Spec
		own.Login.TLS, own.Login.Secret, own.groups = tls, secret, slices.Clone(own.groups)
		s.Spec = cache.intern(&own)
	}
}
