package login

import (
	"strconv"
	"strings"
	"time"

	"github.com/lsnproxy/lsnproxy/backend"
	"github.com/lsnproxy/lsnproxy/internal/auth"
	"github.com/lsnproxy/lsnproxy/internal/clienterr"
)

// What clients prove themselves by is what the servers themselves keep of their roles, read
// with the monitor's login. It is asked for behind the account, in the same round of the
// registry: so what counts is always from after the client had come, and a password that was
// changed counts at once.

// credential is what servers keep of a role. It never changes.
type credential struct {
	auth.Verifier
	text       string // what Verifier was made of
	canLogIn   bool   // the role may log in
	expired    bool   // its password is none any more
	unreadable bool   // the proxy may not read what servers keep: nothing else is known
	iterations int    // of hashing that servers give new passwords

	readAt   time.Time // when a server returned it
	outdated bool      // no server has answered for this login: see confirmOutdated
}

// canReadHashesSQL is true if the role may read password hashes from the catalog.
const canReadHashesSQL = "has_column_privilege('pg_authid', 'rolname', 'SELECT') AND has_column_privilege('pg_authid', 'rolpassword', 'SELECT')"

// hashSourcesQuery tells by which way the monitor's login can read secrets: from the catalog, or by
// one of the functions that are installed for PgBouncer. Such a function is only taken if it is
// a superuser's and runs with his rights. Whoever may create functions could make another
// one, which knows secrets of its own; so that is asked again with each question.
const hashSourcesQuery = "SELECT current_setting('scram_iterations', true)," + // since 16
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

// catalogHashQuery reads secrets from the catalog.
const catalogHashQuery = "SELECT rolname, rolpassword FROM pg_catalog.pg_authid WHERE rolname = $1::pg_catalog.name"

// verifierQuery prepares the question for a role, given twice. way is a query that returns a
// role's name and secret, as PgBouncer's auth_query does. The text around it names the schema of
// every type, function and operator, because it may run with any search path.
func verifierQuery(source string) string {
	return "PREPARE verifier(pg_catalog.unknown, pg_catalog.text) AS SELECT r.rolname, r.rolcanlogin," +
		" (r.rolvaliduntil OPERATOR(pg_catalog.>) pg_catalog.now()) IS FALSE, q.secret" +
		" FROM (" + strings.TrimRight(source, "; \t\r\n") + "\n) AS q(name, secret) JOIN pg_catalog.pg_roles r ON r.rolname OPERATOR(pg_catalog.=) $2::pg_catalog.name"
}

// hashStatement is the state of the prepared statement that reads password hashes on one connection.
type hashStatement struct {
	prepared   bool   // the line can ask for secrets
	setPath    string // the command that sets the search path for reading secrets
	iterations int    // of hashing that servers give new secrets; 0: not known
}

// prepareHashQuery prepares the line for asking for secrets, if there is a way.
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
	h.setPath = setCatalogPath
	switch {
	case lookup != "" && lookup != "auto":
		source, h.setPath = lookup, setMonitorPath
	case rows[0][1] == "t":
		source = catalogHashQuery
	case source == "":
		return nil
	}
	_, err = query(h.setPath + verifierQuery(source))
	h.prepared = err == nil
	return err
}

// queryCredentials fills in what servers keep of roles. What is wrong with one name is not to be the
// others' loss.
func (r *roleCache) queryCredentials(roles map[string]*credential, users []string) error {
	if len(users) == 0 {
		return nil
	}
	err := r.tryQueryCredentials(roles, users)
	if r.line == nil { // not connected: nothing is known about the way
		return err
	}
	if backend.Refused(err) { // the way is gone, and there may be another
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

// tryQueryCredentials asks for the secrets of users.
func (r *roleCache) tryQueryCredentials(roles map[string]*credential, users []string) error {
	rows, err := r.withConn(func() ([][]string, error) {
		if err := r.prepareHashQuery(r.auth.config.Load().Auth.Lookup, r.queryOpenConn); err != nil || !r.prepared {
			return nil, err
		}
		return r.queryOpenConn(r.credentialsSQL(users))
	})
	if err != nil {
		return err
	}
	return r.storeCredentials(roles, users, rows)
}

// credentialsSQL asks for the secrets of users.
func (r *roleCache) credentialsSQL(users []string) string {
	var sql strings.Builder
	sql.WriteString(r.setPath)
	for _, user := range users {
		sql.WriteString("EXECUTE verifier(" + quoteLiteral(user) + ", " + quoteLiteral(user) + ");")
	}
	return sql.String()
}

// storeCredentials takes in what a server has said of users.
func (r *roleCache) storeCredentials(roles map[string]*credential, users []string, rows [][]string) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, user := range users {
		roles[user] = &credential{unreadable: !r.prepared, iterations: r.iterations}
		r.mu.roles.delete(user)
	}
	for _, row := range rows {
		if len(row) != 4 || roles[row[0]] == nil {
			return clienterr.ErrUnexpectedResponse
		}
		verifier, err := auth.ParseVerifier(row[3])
		if err != nil {
			r.auth.env.Log.Warn("what a server keeps of a password cannot be used", "user", row[0], "error", err)
		}
		cred := &credential{Verifier: verifier, text: row[3], canLogIn: row[1] == "t", expired: row[2] == "t", iterations: r.iterations, readAt: time.Now()}
		roles[row[0]] = cred
		r.mu.roles.set(row[0], cred)
	}
	return nil
}
