package session

import (
	"encoding/hex"
	"slices"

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
		if refused, err := s.lacksDatabasePrivilege(class.Empties, class.Copies); err != nil {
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

// lacksDatabasePrivilege asks the server whether the session cannot drop or copy a database. It reports false
// if the role may not read pg_database or pg_roles.
func (s *session) lacksDatabasePrivilege(name string, copies bool) (bool, error) {
	var allowed string
	err := s.relay.Internally(func() error {
		readable, err := s.relay.Value(mayReadDatabasesQuery) // an error would abort the client's transaction
		if err == nil && readable == "t" {
			allowed, err = s.relay.Value(buildDatabasePrivilegeQuery(name, copies))
		}
		return err
	})
	return allowed == "n", err
}

const mayReadDatabasesQuery = "SELECT pg_catalog.has_table_privilege('pg_catalog.pg_database', 'SELECT')" +
	" AND pg_catalog.has_table_privilege('pg_catalog.pg_roles', 'SELECT')"

// buildDatabasePrivilegeQuery returns a query for y or n: whether the session can switch to the owner of the
// database or to a superuser, or copies the database and it is a template. It compares bytes, because the names
// of databases have no fixed encoding and a conversion could fail.
func buildDatabasePrivilegeQuery(name string, copies bool) string {
	allowed := "pg_catalog.pg_has_role(SESSION_USER, datdba, 'MEMBER')" +
		" OR EXISTS (SELECT FROM pg_catalog.pg_roles r WHERE r.rolsuper AND pg_catalog.pg_has_role(SESSION_USER, r.oid, 'MEMBER'))"
	if copies {
		allowed += " OR datistemplate"
	}
	return "SELECT CASE WHEN EXISTS (SELECT FROM pg_catalog.pg_database WHERE (" + allowed + ") AND " +
		`pg_catalog.Replace(datname, E'\\', E'\\\\')::pg_catalog.bytea OPERATOR(pg_catalog.=) ` +
		"pg_catalog.decode('" + hex.EncodeToString([]byte(name)) + "', 'hex')) THEN 'y' ELSE 'n' END"
}
