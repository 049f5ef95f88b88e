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

// policyOf returns the policy for a user in a database.
func (o *Options) policyOf(database, user string) Policy {
	if o.PolicyOf == nil {
		return Policy{}
	}
	return o.PolicyOf(database, user)
}

// readsOf returns the policy of reads that a user in a database begins with. Equal
// ones are one, so that a session costs no memory for it.
func (s *Server) readsOf(o *configuration, p Policy) *placement.Policy {
	if p.Reads == nil {
		return &o.Policy
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	shared := s.mu.reads[*p.Reads]
	if shared == nil {
		shared = p.Reads
		s.mu.reads[*shared] = shared
	}
	return shared
}

// crowd names clients that are counted together: of a database, or of a user.
type crowd struct {
	user bool
	name string
}

func crowdsOf(x *session) (database, user crowd) {
	return crowd{name: x.access.login.Database}, crowd{user: true, name: x.access.login.User}
}

// countLocked counts a client, or says of what there are too many, as
// CheckMyDatabase and InitializeSessionUserId do (utils/init).
func (s *Server) countLocked(x *session, p Policy) error {
	database, user := crowdsOf(x)
	if p.OfDatabase > 0 && s.mu.crowds[database] >= p.OfDatabase {
		return &wire.Error{Code: sqlstate.TooManyConnections, Message: `too many connections for database "` + database.name + `"`}
	}
	if p.OfUser > 0 && s.mu.crowds[user] >= p.OfUser {
		return &wire.Error{Code: sqlstate.TooManyConnections, Message: `too many connections for role "` + user.name + `"`}
	}
	s.mu.crowds[database]++
	s.mu.crowds[user]++
	return nil
}

// uncountLocked takes a client that has left off the counts.
func (s *Server) uncountLocked(x *session) {
	database, user := crowdsOf(x)
	for _, c := range [...]crowd{database, user} {
		if s.mu.crowds[c]--; s.mu.crowds[c] == 0 {
			delete(s.mu.crowds, c)
		}
	}
}
