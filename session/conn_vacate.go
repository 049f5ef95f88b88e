package session

import (
	"slices"

	"github.com/lsnproxy/lsnproxy/internal/connsetup"
	"github.com/lsnproxy/lsnproxy/internal/request"
	"github.com/lsnproxy/lsnproxy/route"
	"github.com/lsnproxy/lsnproxy/wire"
)

// PostgreSQL neither drops, renames nor copies a database that has connections, so the proxy closes its own
// first. That costs the database's clients their connections and its catalog. So it is not done for a role
// whose statement the server will refuse.

// maxVacatedDatabases limits the databases that one batch can vacate, each of which costs two queries.
const maxVacatedDatabases = 16

// vacateDatabases closes the pooled connections that would make a statement of the batch fail.
func (s *session) vacateDatabases(b *request.Batch) error {
	if s.txn.ServerStatus() == wire.Failed {
		return nil
	}
	// The batch's class has only the first name. But it includes a statement that is prepared now and executed
	// after a Flush, when no query can be added.
	statements := []route.Class{s.req.Class}
	for class := range s.req.ExecutedClasses(b) {
		sameName := func(c route.Class) bool { return c.Empties == class.Empties }
		if class.Empties != "" && len(statements) < maxVacatedDatabases && !slices.ContainsFunc(statements, sameName) {
			statements = append(statements, class)
		}
	}
	for _, class := range statements {
		if refused, err := connsetup.LacksDatabasePrivilege(&s.relay, class.Empties, class.Copies); err != nil {
			return err
		} else if refused {
			continue
		}
		s.srv.pool.Vacate(s.held.Conn.Node, class.Empties)
		if !class.Copies {
			s.req.RemovedDatabases = append(s.req.RemovedDatabases, class.Empties)
		}
	}
	return nil
}
