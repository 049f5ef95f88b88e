package login

import (
	"strconv"
	"strings"
	"time"

	"github.com/lsnproxy/lsnproxy/backend"
	"github.com/lsnproxy/lsnproxy/internal/auth"
	"github.com/lsnproxy/lsnproxy/internal/clienterr"
)

// The proxy verifies clients against the password hashes that the servers store, which it reads as
// the monitoring role. It reads the hash for each login, with a query that starts after the client
// has arrived, so a password change takes effect at once.

// credential is a role's password hash with the attributes that affect authentication. It is
// immutable.
type credential struct {
	auth.Verifier
	text       string // the text that Verifier was parsed from
	canLogIn   bool   // the role has the LOGIN attribute
	expired    bool   // the password's VALID UNTIL has passed
	unreadable bool   // the proxy may not read password hashes, so nothing is known about the role
	iterations int    // the servers' scram_iterations; 0 if unknown

	readAt   time.Time // when a server returned the credential
	outdated bool      // taken from the cache because the lookup failed, so the password may have changed
}

// canReadHashesSQL is an SQL expression that is true if the current role may read password hashes
// from pg_authid.
const canReadHashesSQL = "has_column_privilege('pg_authid', 'rolname', 'SELECT') AND has_column_privilege('pg_authid', 'rolpassword', 'SELECT')"

// hashSourcesQuery finds out how the monitoring role can read password hashes. It returns
// scram_iterations, whether pg_authid is readable, and a query that calls one of the lookup
// functions commonly installed for PgBouncer. Such a function must be SECURITY DEFINER and owned by
// a superuser. The returned query checks that again on every call, because a role that may create
// functions could substitute a function that returns forged hashes.
const hashSourcesQuery = "SELECT current_setting('scram_iterations', true)," + // NULL before PostgreSQL 16
	" " + canReadHashesSQL + "," +
	" (SELECT format('SELECT * FROM %I.%I($1::%s) WHERE EXISTS (SELECT FROM pg_catalog.pg_proc p JOIN pg_catalog.pg_roles o ON o.oid = p.proowner" +
	" WHERE p.oid = pg_catalog.to_regprocedure(%L) AND p.prosecdef AND o.rolsuper)'," +
	" n.nspname, p.proname, format_type(p.proargtypes[0], NULL), format('%I.%I(%s)', n.nspname, p.proname, format_type(p.proargtypes[0], NULL)))" +
	" FROM unnest(ARRAY['pgbouncer', 'pgbouncer', 'public', 'pooler', 'public'], ARRAY['get_auth', 'user_lookup', 'user_search', 'user_lookup', 'pgbouncer_lookup'])" +
	" WITH ORDINALITY AS known(schema, name, i)" +
	" JOIN pg_namespace n ON n.nspname = known.schema AND has_schema_privilege(n.oid, 'USAGE')" +
	" JOIN pg_proc p ON p.pronamespace = n.oid AND p.proname = known.name AND p.pronargs = 1 AND p.proargtypes[0] IN ('text'::regtype, 'name'::regtype)" +
	" AND p.prosecdef AND has_function_privilege(p.oid, 'EXECUTE')" +
	" JOIN pg_roles o ON o.oid = p.proowner AND o.rolsuper ORDER BY known.i LIMIT 1)"

// catalogHashQuery reads a role's password hash from pg_authid.
const catalogHashQuery = "SELECT rolname, rolpassword FROM pg_catalog.pg_authid WHERE rolname = $1::pg_catalog.name"

// buildPreparePasswordHashSQL returns the PREPARE statement for looking up a role's password hash. Both
// parameters of the statement are the role's name. The source argument is a query that returns a
// role's name and password hash, as PgBouncer's auth_query does. The SQL that wraps it
// schema-qualifies every type, function and operator, because it may run with any search path.
func buildPreparePasswordHashSQL(source string) string {
	return "PREPARE verifier(pg_catalog.unknown, pg_catalog.text) AS SELECT r.rolname, r.rolcanlogin," +
		" (r.rolvaliduntil OPERATOR(pg_catalog.>) pg_catalog.now()) IS FALSE, q.secret" +
		" FROM (" + strings.TrimRight(source, "; \t\r\n") + "\n) AS q(name, secret) JOIN pg_catalog.pg_roles r ON r.rolname OPERATOR(pg_catalog.=) $2::pg_catalog.name"
}

// hashStatement is the state of the prepared statement that reads password hashes on one
// connection.
type hashStatement struct {
	prepared   bool   // the statement exists, so the connection can read password hashes
	setPath    string // the command that sets the search path for the statement
	iterations int    // the server's scram_iterations; 0 if unknown

	untrustedSchemas     []string     // schemas in the statement's search path in which other roles can create objects
	prepareWithWholePath func() error // prepares the statement with those schemas too; nil if it has them, or there are none
}

// prepareHashQuery prepares the statement that reads password hashes, using the query callback to
// run SQL. The lookup argument is the value of the setting auth.lookup. If the hashes cannot be
// read, it returns nil and h.prepared stays false.
func (h *hashStatement) prepareHashQuery(lookup string, query func(sql string) ([][]string, error)) error {
	if h.prepared || lookup == "off" {
		return nil
	}
	rows, err := query(setCatalogPath + hashSourcesQuery)
	if err != nil {
		return err
	}
	if len(rows) != 1 || len(rows[0]) != 3 {
		return clienterr.ErrUnexpectedResponse
	}
	h.iterations, _ = strconv.Atoi(rows[0][0])
	source := rows[0][2]
	h.setPath, h.prepareWithWholePath = setCatalogPath, nil
	switch {
	case isOperatorQuery(lookup):
		err = h.prepareOperatorQuery(lookup, query)
		h.prepared = err == nil
		return err
	case rows[0][1] == "t":
		source = catalogHashQuery
	case source == "":
		return nil
	}
	_, err = query(h.setPath + buildPreparePasswordHashSQL(source))
	h.prepared = err == nil
	return err
}

// queryCredentials looks up the given users and stores their credentials in the roles map. If the
// combined query fails, it queries each user separately, so that one bad name does not fail the
// other logins.
func (r *roleCache) queryCredentials(roles map[string]*credential, users []string) error {
	if len(users) == 0 {
		return nil
	}
	err := r.tryQueryCredentials(roles, users)
	if r.line == nil { // not connected, so it is unknown whether hashes are readable
		return err
	}
	// the table or function that supplied the hashes may be gone; a new connection will look for
	// another source
	if backend.Refused(err) {
		r.closeConn()
		err = r.tryQueryCredentials(roles, users)
	}
	if backend.Refused(err) && len(users) > 1 {
		for _, user := range users {
			if one := r.tryQueryCredentials(roles, []string{user}); one == nil {
				err = nil
			}
		}
	}
	if backend.Refused(err) {
		for _, user := range users {
			if roles[user] == nil {
				roles[user] = &credential{unreadable: true}
			}
		}
	}
	return err
}

// tryQueryCredentials makes one attempt to look up the given users' credentials and to store them
// in the roles map.
func (r *roleCache) tryQueryCredentials(roles map[string]*credential, users []string) error {
	rows, err := r.withLookupConn(func() ([][]string, error) {
		if err := r.prepareHashQuery(r.auth.config.Load().Auth.Lookup, r.queryOpenConn); err != nil || !r.prepared {
			return nil, err
		}
		rows, err := r.execute(users, r.queryOpenConn)
		if len(r.untrustedSchemas) > 0 {
			r.auth.env.WarnRepeated("auth.lookup needs schemas in which other roles can create objects; qualify the names in the query and its functions",
				"schemas", strings.Join(r.untrustedSchemas, ", "))
			r.untrustedSchemas = nil
		}
		return rows, err
	})
	if err != nil {
		return err
	}
	return r.storeCredentials(roles, users, rows)
}

// buildCredentialsSQL returns the query string that looks up the credentials of users.
func (h *hashStatement) buildCredentialsSQL(users []string) string {
	var sql strings.Builder
	sql.WriteString(h.setPath)
	for _, user := range users {
		sql.WriteString("EXECUTE verifier(" + quoteLiteral(user) + ", " + quoteLiteral(user) + ");")
	}
	return sql.String()
}

// storeCredentials stores the credentials that a server returned for the given users in the roles
// map and in the cache. A user without a row gets an empty credential and is removed from the
// cache.
func (r *roleCache) storeCredentials(roles map[string]*credential, users []string, rows [][]string) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, user := range users {
		roles[user] = &credential{unreadable: !r.prepared, iterations: r.iterations}
		r.mu.credentials.delete(user)
	}
	for _, row := range rows {
		if len(row) != 4 || roles[row[0]] == nil {
			return clienterr.ErrUnexpectedResponse
		}
		verifier, err := auth.ParseVerifier(row[3])
		if err != nil {
			r.auth.env.Log.Warn("invalid password hash on the server", "user", row[0], "error", err)
		}
		cred := &credential{Verifier: verifier, text: row[3], canLogIn: row[1] == "t", expired: row[2] == "t", iterations: r.iterations, readAt: time.Now()}
		roles[row[0]] = cred
		r.mu.credentials.set(row[0], cred)
	}
	return nil
}
