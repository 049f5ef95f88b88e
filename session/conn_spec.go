package session

import (
	"cmp"
	"weak"

	"github.com/lsnproxy/lsnproxy/backend"
	"github.com/lsnproxy/lsnproxy/internal/auth"
	"github.com/lsnproxy/lsnproxy/internal/greeting"
	"github.com/lsnproxy/lsnproxy/internal/login"
	"github.com/lsnproxy/lsnproxy/pool"
	"github.com/lsnproxy/lsnproxy/topology"
)

// connSpec describes which server connections a session may use, and caches the pool group for each
// node. While a client logs in, its connSpec is private. Afterwards, sessions on the same event
// loop share one connSpec if their login parameters are equal.
type connSpec struct {
	login            backend.Login
	fingerprint      string               // identifies the combination of login.User and login.Params
	minDialTime      topology.Instant     // connections dialed before this instant are not used
	groups           []*pool.Group        // indexed by node
	clientUser       string               // the user name that the client sent, if the configuration replaces it with login.User
	closedHomes      *greeting.ClosedPIDs // server process IDs of the account's recently disconnected clients; nil after a take-over
	leaderLoginTrial *login.TrialLogin    // the latest test of whether the leader still accepts these credentials
}

// clientName returns the user name that the client has logged in with.
func (a *connSpec) clientName() string { return cmp.Or(a.clientUser, a.login.User) }

// emptyConnSpec is the connSpec of a client that has not logged in yet.
var emptyConnSpec = new(connSpec)

// connSpecKey is the map key under which sessions with equal login parameters share a connSpec. The
// fingerprint field covers the user name.
type connSpecKey struct {
	database, dbname, fingerprint, clientUser string

	minDialTime topology.Instant
	secret      *auth.Secret
	tls         *backend.TLS
	triggers    bool
}

// connSpecCache holds the connSpec values that the sessions of one event loop share. The pointers
// are weak, so that a pool group can be freed when its last session ends.
type connSpecCache map[connSpecKey]weak.Pointer[connSpec]

// maxConnSpecs bounds a connSpecCache, because clients can send any number of different startup
// parameters.
const maxConnSpecs = 1000

// intern returns the cached connSpec that equals a. If there is none, it caches and returns a.
func (cache connSpecCache) intern(a *connSpec) *connSpec {
	l := &a.login
	key := connSpecKey{l.Database, l.DBName, a.fingerprint, a.clientUser, a.minDialTime, l.Secret, l.TLS, l.Triggers}
	if shared := cache[key].Value(); shared != nil {
		return shared
	}
	if len(cache) >= maxConnSpecs {
		clear(cache)
	}
	cache[key] = weak.Make(a)
	return a
}

// initConnSpec gives the session a new connSpec for the given login, and initializes the state
// needed to acquire connections.
func (s *session) initConnSpec(login backend.Login) {
	s.connSpec = &connSpec{login: login, fingerprint: greeting.Fingerprint(login.User, login.Params)}
	s.shouldStopWaiting = func() bool { return s.waiter.Cancelled || s.srv.graceExpired.Load() || s.waitsForFormerLeader() }
	s.queuedForLeader = noNode
	s.affinity.Seed = randomSeed()
}

// internConnSpec replaces the session's connection parameters (s.connSpec) with an equal copy that
// is shared between sessions, and creates the pool group for every node. The shared copy must not
// be modified.
func (s *session) internConnSpec() {
	s.connSpec = s.loopState.connSpecs.intern(s.connSpec)
	nodes := s.srv.board.View().Nodes
	for i := range nodes {
		if nodes[i].State != topology.Removed {
			s.poolGroup(i)
		}
	}
}

// poolRequest returns the pool request for the session's next connection.
func (s *session) poolRequest() pool.Request {
	a := s.connSpec
	return pool.Request{
		Login: a.login, Fingerprint: a.fingerprint, Since: a.minDialTime,
		Interrupted: s.shouldStopWaiting, Settings: s.settings.Current, Home: s.home.conn, HomeIn: s.home.group, Brief: s.briefUse,
	}
}
