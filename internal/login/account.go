package login

import (
	"crypto/sha256"
	"sync"
	"time"

	"github.com/lsnproxy/lsnproxy/backend"
	"github.com/lsnproxy/lsnproxy/topology"
	"github.com/lsnproxy/lsnproxy/wire"
)

// A login through the proxy must have the same outcome as a direct login at that moment. So each
// login reads the role's catalog state from the leader, over a connection that stays open, with a
// query that starts after the client has arrived. One query runs at a time and serves all clients
// that arrived during the previous query. That costs a login one round trip, and the server no new
// process. If the result differs from the previous result, the cached Account is replaced: new
// clients then use no older server connections, and everything that was cached with the Account is
// dropped.
//
// If the result does not admit a client, or the query fails, the proxy opens a new server
// connection for the client and lets the server decide. For checks that the catalog does not show,
// such as LDAP, the proxy makes test logins (trial.go). Existing sessions keep the state that they
// began with, as on a direct connection.

// Account is what the catalog says about one role in one database. The exported fields are
// immutable, and the methods are safe for concurrent use.
type Account struct {
	catalogState  [sha256.Size]byte // a hash of the catalog rows that affect a login; compared to detect changes
	configVersion configVersion     // the version of the leader's configuration files
	// when the proxy first saw this catalog state; server connections opened earlier may have
	// outdated settings or privileges
	ChangedAt topology.Instant
	Altered   bool // the proxy had seen another catalog state before
	MayLogIn  bool // nothing in the catalog prevents the login

	unknown          bool // the lookup failed, so the other fields assume the worst
	HasLoginTriggers bool // the database has login triggers, which may refuse any login and change any setting
	// HasDateStyle is true if ALTER ROLE or ALTER DATABASE has set DateStyle. This matters when a
	// client specifies only one part of DateStyle (the output format or the field order). A SET
	// command takes the other part from the role's or database's setting, but a startup packet does
	// not.
	HasDateStyle bool

	callerOnce sync.Once
	callerData any // a value that the caller caches with the account

	mu sync.Mutex
	// a digest of the role's password hash; empty if the monitoring role cannot read password
	// hashes
	passwordDigest string
	trials         map[trialKey]*TrialLogin
}

// GetOrCreateCallerData returns a value that the caller caches with the account. The first call runs the
// create function to get that value. The value is dropped together with the account, so it is
// suitable for data that a catalog change invalidates.
func (a *Account) GetOrCreateCallerData(create func() any) any {
	a.callerOnce.Do(func() { a.callerData = create() })
	return a.callerData
}

// newAccountForFailedLookup returns the Account to use after a failed lookup. It pretends that the database
// has login triggers, which forces a new server connection for the client.
func newAccountForFailedLookup() *Account {
	return &Account{MayLogIn: true, unknown: true, HasLoginTriggers: true}
}

// setPasswordDigest records the digest of the role's password hash. If the digest has changed, it
// discards the cached results of test logins.
func (a *Account) setPasswordDigest(digest string) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.passwordDigest != digest {
		a.passwordDigest, a.trials = digest, nil
	}
}

// configVersion holds the times at which the leader started and last loaded its configuration
// files. Each backend process reports the time of its own reload, so times can differ between
// connections. Only an increase of loadedAt means that the files were reloaded.
type configVersion struct{ startedAt, loadedAt string }

// differsFrom reports whether the leader has restarted, been replaced or reloaded its configuration
// since v.
func (v configVersion) differsFrom(current configVersion) bool {
	return current.startedAt != v.startedAt || current.loadedAt > v.loadedAt
}

// accountKey identifies an Account by its role name and its database name on the servers.
type accountKey struct{ user, database string }

// maxTrials limits the cached test login results of one account, because clients may send any
// number of different startup parameters. maxAccounts limits the caches of accounts and roles; it
// is larger than the number of accounts that a cluster normally has.
const (
	maxTrials   = 1000
	maxAccounts = 50_000
	// PostgreSQL truncates longer names, so a client could make up any number of them for one account
	maxCachedNameBytes = 63
)

// featuresQuery checks whether the server has privileges on parameters, and whether the current
// role may read password hashes. The query that looks up accounts reads these only if they are
// available.
const featuresQuery = "SELECT to_regclass('pg_parameter_acl') IS NOT NULL, " + canReadHashesSQL // pg_parameter_acl exists from PostgreSQL 15

// buildPrepareAccountSQL returns the PREPARE statement for looking up an account. The parameters are a
// number, which is returned as the first column, and the names of the user and the database. The
// query is prepared because planning it costs more than running it.
//
// Role memberships affect the startup parameter "role", ALTER ROLE ... SET role, privileges on
// parameters and +group in pg_hba.conf. So the result covers every role that the user is a direct
// or indirect member of, and each of those membership grants with its options.
func buildPrepareAccountSQL(parameterPrivileges, hashes bool) string {
	privileges, password := "NULL", "NULL"
	if parameterPrivileges {
		privileges = "ARRAY(SELECT p FROM pg_parameter_acl p ORDER BY p.oid)"
	}
	if hashes {
		password = "(SELECT sha256(textsend(rolpassword)) FROM pg_authid WHERE rolname = $2)"
	}
	const memberships = "ARRAY(WITH RECURSIVE granted(oid, how) AS (SELECT r.oid, ''" +
		" UNION SELECT m.roleid, concat(m) FROM granted, LATERAL (SELECT *, xmin FROM pg_auth_members WHERE member = granted.oid OFFSET 0) m)" +
		" SELECT concat(how, (SELECT (g.rolname, g.rolsuper, g.rolinherit) FROM pg_roles g WHERE g.oid = granted.oid)) FROM granted ORDER BY 1)"
	return "PREPARE account(int, name, name) AS SELECT $1, r.rolcanlogin AND (r.rolvaliduntil > now()) IS NOT FALSE AND r.rolconnlimit <> 0" +
		" AND d.datallowconn AND d.datconnlimit NOT IN (0, -2) AND has_database_privilege(r.oid, d.oid, 'CONNECT'), d.dathasloginevt," +
		" concat_ws(' ', r.oid, r.rolconnlimit, d.oid, d.datdba, d.datconnlimit, sha256(textsend(concat(" + memberships + ", " + privileges + ")))," +
		" ARRAY(SELECT s FROM pg_db_role_setting s WHERE s.setdatabase IN (0, d.oid) AND s.setrole IN (0, r.oid) ORDER BY s.setdatabase, s.setrole))," +
		" CASE WHEN pg_is_in_recovery() THEN '' ELSE pg_postmaster_start_time()::text END, pg_conf_load_time()::text, " + password +
		" FROM (SELECT false AS dathasloginevt) before_17," + // supplies the column dathasloginevt before PostgreSQL 17, where pg_database lacks it
		" LATERAL (SELECT oid, datdba, datallowconn, datconnlimit, dathasloginevt FROM pg_database WHERE datname = $3) d," +
		" pg_roles r WHERE r.rolname = $2"
}

const accountColumns = 7

// lookupParams returns the startup parameters of the connection that looks up roles. The argument is
// the value of auth.lookup.
func lookupParams(lookup string) []wire.Param {
	params := []wire.Param{{Name: "application_name", Value: "lsnproxy-login"}, {Name: "plan_cache_mode", Value: "force_generic_plan"}}
	if isOperatorQuery(lookup) {
		params = append(params, wire.Param{Name: "search_path", Value: backend.Inherit})
	}
	return params
}

// isOperatorQuery reports whether a value of auth.lookup is an SQL query.
func isOperatorQuery(lookup string) bool { return lookup != "" && lookup != "auto" && lookup != "off" }

// Every query string on the connection that looks up roles first sets the search path, until the end
// of the string. With a query in auth.lookup, the connection's default is the monitoring role's own
// search path, from which that query's path is derived (lookup_path.go).
const (
	setCatalogPath = "SET LOCAL search_path = pg_catalog, pg_temp;"
	setMonitorPath = "SET LOCAL search_path TO DEFAULT;"
)

// lookupTimeout limits one lookup of roles on a server, including the time to connect.
const lookupTimeout = 2 * time.Second

// redialDelay is how long the proxy waits before it reopens the connection that looks up roles,
// after a server has refused the monitoring role's login.
const redialDelay = time.Second

// maxAccountAge is how long a client that is logging in may reuse the result of its catalog lookup.
const maxAccountAge = time.Second
