package session

import (
	"cmp"
	"weak"

	"github.com/lsnproxy/lsnproxy/backend"
	"github.com/lsnproxy/lsnproxy/internal/auth"
	"github.com/lsnproxy/lsnproxy/internal/login"
	"github.com/lsnproxy/lsnproxy/pool"
	"github.com/lsnproxy/lsnproxy/topology"
)

// connSpec is which server connections will do for a session, and where they are. It is the session's
// own while the client logs in. From then on those of a loop that have logged in alike share one.
type connSpec struct {
	login            backend.Login
	fingerprint      string           // of login.Params
	minDialTime      topology.Instant // no connection that was dialed earlier will do
	groups           []*pool.Group    // by node
	clientUser       string           // the client's own name, if login.User is a forced user
	closedHomes      *closedHomes     // of the account; nil after a take-over
	leaderLoginTrial *login.Trial     // the last one of checkCredential
}

// clientName returns the user name that the client has logged in with.
func (a *connSpec) clientName() string { return cmp.Or(a.clientUser, a.login.User) }

// emptyConnSpec is that of a client that has not said who it is.
var emptyConnSpec = new(connSpec)

// connSpecKey is what those have in common that are alike. The user is in the fingerprint.
type connSpecKey struct {
	database, dbname, fingerprint, clientUser string

	minDialTime topology.Instant
	secret      *auth.Secret
	tls         *backend.TLS
	triggers    bool
}

// connSpecCache are those that are shared. They are held weakly, for a pool goes with its last session.
type connSpecCache map[connSpecKey]weak.Pointer[connSpec]

// maxConnSpecs bounds them: clients may make up any number of startup parameters.
const maxConnSpecs = 1000

// intern returns the one that is like a.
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

// initConnSpec says what server connections the session is to have.
func (s *session) initConnSpec(login backend.Login) {
	s.connSpec = &connSpec{login: login, fingerprint: loginFingerprint(login.User, login.Params)}
	s.shouldStopWaiting = func() bool { return s.cancelled || s.srv.graceExpired.Load() || s.waitsForFormerLeader() }
	s.queuedForLeader = noNode
	s.followerSeed = randomSeed()
}

// internConnSpec ends the time in which the session's access may change. Its pools are there from now on.
func (s *session) internConnSpec() {
	s.connSpec = s.loopState.connSpecs.intern(s.connSpec)
	nodes := s.srv.board.View().Nodes
	for i := range nodes {
		if nodes[i].State != topology.Removed {
			s.poolGroup(i)
		}
	}
}

// poolRequest is what the session asks a pool for now.
func (s *session) poolRequest() pool.Request {
	a := s.connSpec
	return pool.Request{
		Login: a.login, Fingerprint: a.fingerprint, Since: a.minDialTime,
		Interrupted: s.shouldStopWaiting, Settings: s.settings, Home: s.home, HomeIn: s.homeGroup, Brief: s.briefUse,
	}
}
