package login

import (
	"slices"
	"strings"

	"github.com/lsnproxy/lsnproxy/backend"
	"github.com/lsnproxy/lsnproxy/internal/clienterr"
)

// An operator's query in auth.lookup, and the functions that it calls, may rely on the monitoring
// role's default search path. But whoever can create objects in a schema of that path can overload
// a function or operator of the query, and then runs code as the monitoring role. So the query gets
// such schemas only if it does not work without them.

// lookupSchemasQuery lists the schemas of the default search path, and after them those of
// PostgreSQL's built-in path, which the database's owner may have replaced. Each row has the quoted
// name, whether the schema is in the default path, and whether only superusers and the monitoring role
// can create objects in it.
const lookupSchemasQuery = setMonitorPath +
	"SELECT FROM pg_catalog.set_config('lsnproxy_lookup.schemas', pg_catalog.current_schemas(false)::pg_catalog.text, true);" +
	setCatalogPath + `SELECT quote_ident(nspname), i <= cardinality(usual),
 NOT EXISTS (SELECT FROM pg_roles r WHERE NOT rolsuper AND rolname NOT IN (session_user, 'pg_database_owner')
  AND (pg_has_role(r.oid, n.nspowner, 'MEMBER') OR has_schema_privilege(r.oid, n.oid, 'CREATE')))
FROM CAST(current_setting('lsnproxy_lookup.schemas') AS name[]) AS usual,
 unnest(usual || ARRAY[session_user, 'public']) WITH ORDINALITY AS path(name, i) JOIN pg_namespace n ON nspname = name
ORDER BY i`

// prepareOperatorQuery prepares the statement that reads password hashes with the query in
// auth.lookup, and chooses its search path.
func (h *hashStatement) prepareOperatorQuery(lookup string, query func(sql string) ([][]string, error)) error {
	rows, err := query(lookupSchemasQuery)
	if err != nil {
		return err
	}
	trusted, usual := []string{"pg_catalog"}, []string{"pg_catalog"}
	for _, row := range rows {
		if len(row) == 0 { // the row of set_config
			continue
		} else if len(row) != 3 {
			return clienterr.ErrUnexpectedResponse
		}
		if row[1] == "t" {
			usual = append(usual, row[0])
		}
		if row[2] == "t" {
			trusted = append(trusted, row[0])
		}
	}
	prepare := func(schemas []string) error {
		h.setPath = "SET LOCAL search_path = " + strings.Join(schemas, ", ") + ", pg_temp;"
		_, err := query(h.setPath + buildPreparePasswordHashSQL(lookup))
		return err
	}
	untrusted := slices.DeleteFunc(slices.Clone(usual), func(schema string) bool { return slices.Contains(trusted, schema) })
	h.untrustedSchemas, h.prepareWithWholePath = nil, nil
	if err = prepare(trusted); len(untrusted) == 0 {
		return err
	}
	wholePath := func() error {
		h.untrustedSchemas, h.prepareWithWholePath = untrusted, nil
		return prepare(usual)
	}
	if err != nil && strings.HasPrefix(backend.ErrorOf(err).Code, "42") { // the class of errors for undefined names
		return wholePath()
	}
	h.prepareWithWholePath = wholePath
	return err
}

// execute looks up the password hashes of users. The names in a function's body are resolved only
// when they are reached, so any lookup may show that the query needs the whole search path. Any
// client can choose a user name, so an error about a value must not count.
func (h *hashStatement) execute(users []string, query func(sql string) ([][]string, error)) ([][]string, error) {
	rows, err := query(h.buildCredentialsSQL(users))
	if h.prepareWithWholePath == nil || !backend.NotInSearchPath(err) {
		return rows, err
	}
	if _, err = query("DEALLOCATE verifier"); err != nil {
		return nil, err
	}
	if err = h.prepareWithWholePath(); err != nil {
		h.prepared = false
		return nil, err
	}
	if rows, err = query(h.buildCredentialsSQL(users)); err != nil { // the path was not the cause
		h.prepared = false
		if _, failed := query("DEALLOCATE verifier"); failed != nil {
			return nil, failed
		}
	}
	return rows, err
}
