package session

import (
	"github.com/lsnproxy/lsnproxy/internal/placement"
	"github.com/lsnproxy/lsnproxy/internal/sqlstate"
	"github.com/lsnproxy/lsnproxy/wire"
)

// Policy holds the options for the sessions of one user in one database.
type Policy struct {
	Mode  Mode
	Reads *placement.Policy // read policy; if nil, Options.Policy applies

	DBName string // the database's name on the servers, if clients use an alias

	Unlisted        bool  // clients are told that the database does not exist
	ListedUsersOnly *bool // overrides Auth.ListedUsersOnly unless nil
	ReadOnly        bool  // sessions run on followers only

	// ServerUser, if set, is the role that server connections log in as, regardless of the client's
	// user name (PgBouncer's "forced user"). If it is empty, the client's own role is used.
	// ServerPassword is that role's password or MD5 hash. If it is empty, the proxy uses the
	// credentials that it has for clients of that role.
	ServerUser, ServerPassword string

	// OfDatabase limits the clients of the database, across all users. OfUser limits the clients of
	// the user, across all databases. Zero means no limit.
	OfDatabase, OfUser int
}

// policyFor returns the policy for a user in a database.
func (o *Options) policyFor(database, user string) Policy {
	if o.PolicyOf == nil {
		return Policy{}
	}
	return o.PolicyOf(database, user)
}

// internReadPolicy returns the initial read policy for sessions with the policy p. Equal policies
// share one value, so that they cost no memory per session.
func (s *Server) internReadPolicy(o *activeConfig, p Policy) *placement.Policy {
	if p.Reads == nil {
		return &o.Policy
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	shared := s.mu.readPolicies[*p.Reads]
	if shared == nil {
		shared = p.Reads
		s.mu.readPolicies[*shared] = shared
	}
	return shared
}

// clientLimitKey identifies the database or the role whose clients count toward one limit.
type clientLimitKey struct {
	isUser bool
	name   string
}

func clientLimitKeys(x *session) (database, user clientLimitKey) {
	return clientLimitKey{name: x.source.Spec.Login.Database}, clientLimitKey{isUser: true, name: x.source.Spec.Login.User}
}

// incrementClientCountsLocked counts a client toward the limits of its database and role. If a limit is
// reached, it returns the same error as CheckMyDatabase or InitializeSessionUserId (utils/init).
// The caller must hold s.mu.
func (s *Server) incrementClientCountsLocked(x *session, p Policy) error {
	database, user := clientLimitKeys(x)
	older := s.oldProcessClientCounts()
	if p.OfDatabase > 0 && s.mu.clientCounts[database]+older.ByDatabase[database.name] >= p.OfDatabase {
		return &wire.Error{Code: sqlstate.TooManyConnections, Message: `too many connections for database "` + database.name + `"`}
	}
	if p.OfUser > 0 && s.mu.clientCounts[user]+older.ByUser[user.name] >= p.OfUser {
		return &wire.Error{Code: sqlstate.TooManyConnections, Message: `too many connections for role "` + user.name + `"`}
	}
	s.mu.clientCounts[database]++
	s.mu.clientCounts[user]++
	return nil
}

// decrementClientCountsLocked reverses incrementClientCountsLocked. The caller must hold s.mu.
func (s *Server) decrementClientCountsLocked(x *session) {
	database, user := clientLimitKeys(x)
	for _, c := range [...]clientLimitKey{database, user} {
		s.mu.clientCounts[c]--
		if s.mu.clientCounts[c] == 0 {
			delete(s.mu.clientCounts, c)
		}
	}
	if x.loggedIn { // false for a client that was handed over to a new process
		s.notifyRemainingClientsChanged()
	}
}
