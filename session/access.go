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

// access is which server connections will do for a session, and where they are. It is the session's
// own while the client logs in. From then on those of a loop that have logged in alike share one.
type access struct {
	login       backend.Login
	fingerprint string           // of login.Params
	since       topology.Instant // no connection that was dialed earlier will do
	groups      []*pool.Group    // by node
	clientUser  string           // the client's own name, if login.User is a forced user
	closed      *closedHomes     // of the account; nil after a take-over
	leaderTrial *login.Trial     // the last one of checkCredential
}

// clientName returns the user name that the client has logged in with.
func (a *access) clientName() string { return cmp.Or(a.clientUser, a.login.User) }

// noAccess is that of a client that has not said who it is.
var noAccess = new(access)

// accessKey is what those have in common that are alike. The user is in the fingerprint.
type accessKey struct {
	database, dbname, fingerprint, clientUser string

	since    topology.Instant
	secret   *auth.Secret
	tls      *backend.TLS
	triggers bool
}

// accesses are those that are shared. They are held weakly, for a pool goes with its last session.
type accesses map[accessKey]weak.Pointer[access]

// maxAccesses bounds them: clients may make up any number of startup parameters.
const maxAccesses = 1000

// share returns the one that is like a.
func (all accesses) share(a *access) *access {
	l := &a.login
	key := accessKey{l.Database, l.DBName, a.fingerprint, a.clientUser, a.since, l.Secret, l.TLS, l.Triggers}
	if alike := all[key].Value(); alike != nil {
		return alike
	}
	if len(all) >= maxAccesses {
		clear(all)
	}
	all[key] = weak.Make(a)
	return a
}

// aim says what server connections the session is to have.
func (s *session) aim(login backend.Login) {
	s.access = &access{login: login, fingerprint: fingerprint(login.User, login.Params)}
	s.interrupted = func() bool { return s.cancelled || s.srv.expired.Load() || s.forsaken() }
	s.queuedFor = noNode
	s.turn = randomSeed()
}

// shareAccess ends the time in which the session's access may change. Its pools are there from now on.
func (s *session) shareAccess() {
	s.access = s.peers.accesses.share(s.access)
	nodes := s.srv.board.View().Nodes
	for i := range nodes {
		if nodes[i].State != topology.Removed {
			s.groupOf(i)
		}
	}
}

// request is what the session asks a pool for now.
func (s *session) request() pool.Request {
	a := s.access
	return pool.Request{
		Login: a.login, Fingerprint: a.fingerprint, Since: a.since,
		Interrupted: s.interrupted, Settings: s.settings, Home: s.home, HomeIn: s.homeIn, Brief: s.briefly,
	}
}
