package connsetup

import (
	"encoding/hex"

	"github.com/lsnproxy/lsnproxy/internal/relay"
)

// LacksDatabasePrivilege asks the server whether the session cannot drop or copy a database. It reports false
// if the role may not read pg_database or pg_roles.
func LacksDatabasePrivilege(r *relay.Relay, name string, copies bool) (bool, error) {
	var allowed string
	err := r.RunQueries(func() error {
		readable, err := r.QueryValue(MayReadDatabasesQuery) // an error would abort the client's transaction
		if err == nil && readable == "t" {
			allowed, err = r.QueryValue(DatabasePrivilegeQuery(name, copies))
		}
		return err
	})
	return allowed == "n", err
}

// MayReadDatabasesQuery returns whether the session may run DatabasePrivilegeQuery.
const MayReadDatabasesQuery = "SELECT pg_catalog.has_table_privilege('pg_catalog.pg_database', 'SELECT')" +
	" AND pg_catalog.has_table_privilege('pg_catalog.pg_roles', 'SELECT')"

// DatabasePrivilegeQuery returns a query for y or n: whether the session can switch to the owner of the
// database or to a superuser, or copies the database and it is a template. It compares bytes, because the names
// of databases have no fixed encoding and a conversion could fail.
func DatabasePrivilegeQuery(name string, copies bool) string {
	allowed := "pg_catalog.pg_has_role(SESSION_USER, datdba, 'MEMBER')" +
		" OR EXISTS (SELECT FROM pg_catalog.pg_roles r WHERE r.rolsuper AND pg_catalog.pg_has_role(SESSION_USER, r.oid, 'MEMBER'))"
	if copies {
		allowed += " OR datistemplate"
	}
	return "SELECT CASE WHEN EXISTS (SELECT FROM pg_catalog.pg_database WHERE (" + allowed + ") AND " +
		`pg_catalog.replace(datname, E'\\', E'\\\\')::pg_catalog.bytea OPERATOR(pg_catalog.=) ` +
		"pg_catalog.decode('" + hex.EncodeToString([]byte(name)) + "', 'hex')) THEN 'y' ELSE 'n' END"
}
