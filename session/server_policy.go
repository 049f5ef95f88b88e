package session

import (
	"github.com/lsnproxy/lsnproxy/internal/placement"
	"github.com/lsnproxy/lsnproxy/internal/sqlstate"
	"github.com/lsnproxy/lsnproxy/wire"
)

// Policy is what the sessions of one user in one database are held to.
type Policy struct {
	Mode  Mode
	Reads *placement.Policy // of reads; nil: Options.Policy

	DBName string // of the database on the servers, where clients know it by another

	Unlisted        bool  // clients are told that the database does not exist
	ListedUsersOnly *bool // nil: Auth.ListedUsersOnly
	ReadOnly        bool  // sessions run on followers only

	// ServerUser is the forced user: the role that server connections log in as, whoever the
	// client is; "": the client's own. ServerPassword is its password or md5 hash; "": whatever
	// the proxy has for clients of that role.
	ServerUser, ServerPassword string

	// Most clients of the database, whoever the user, and of the user, whatever
	// the database. 0: no limit.
	OfDatabase, OfUser int
}

// policyFor returns the policy for a user in a database.
func (o *Options) policyFor(database, user string) Policy {
	if o.PolicyOf == nil {
		return Policy{}
	}
	return o.PolicyOf(database, user)
}

// internReadPolicy returns the policy of reads that a user in a database begins with. Equal
// ones are one, so that a session costs no memory for it.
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

// clientLimitKey names clients that are counted together: of a database, or of a user.
type clientLimitKey struct {
	isUser bool
	name   string
}

func clientLimitKeys(x *session) (database, user clientLimitKey) {
	return clientLimitKey{name: x.connSpec.login.Database}, clientLimitKey{isUser: true, name: x.connSpec.login.User}
}

// countClientLocked counts a client, or says of what there are too many, as
// CheckMyDatabase and InitializeSessionUserId do (utils/init).
func (s *Server) countClientLocked(x *session, p Policy) error {
	database, user := clientLimitKeys(x)
	if p.OfDatabase > 0 && s.mu.clientCounts[database] >= p.OfDatabase {
		return &wire.Error{Code: sqlstate.TooManyConnections, Message: `too many connections for database "` + database.name + `"`}
	}
	if p.OfUser > 0 && s.mu.clientCounts[user] >= p.OfUser {
		return &wire.Error{Code: sqlstate.TooManyConnections, Message: `too many connections for role "` + user.name + `"`}
	}
	s.mu.clientCounts[database]++
	s.mu.clientCounts[user]++
	return nil
}

// uncountClientLocked takes a client that has left off the counts.
func (s *Server) uncountClientLocked(x *session) {
	database, user := clientLimitKeys(x)
	for _, c := range [...]clientLimitKey{database, user} {
		if s.mu.clientCounts[c]--; s.mu.clientCounts[c] == 0 {
			delete(s.mu.clientCounts, c)
		}
	}
}
