package login

import (
	"context"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"
	"unicode/utf8"

	"github.com/lsnproxy/lsnproxy/backend"
	"github.com/lsnproxy/lsnproxy/internal/clienterr"
	"github.com/lsnproxy/lsnproxy/internal/placement"
	"github.com/lsnproxy/lsnproxy/internal/sqlstate"
	"github.com/lsnproxy/lsnproxy/reactor"
	"github.com/lsnproxy/lsnproxy/topology"
	"github.com/lsnproxy/lsnproxy/wire"
)

// A client must find what a direct login would find at that moment. So the leader is queried at
// each login, over a connection that stays open, by a query that starts after the client has
// arrived. One query runs at a time and serves all clients that arrived during the previous one.
// That costs a login one round trip, and the server no process. If the answer differs from the
// last one, new clients do not use older server connections, and their greeting is learned again.
//
// If the answer does not admit a client, or there is no answer, the server decides on a new
// connection. What the catalog does not show is checked by trial logins (login_trial.go). Existing
// sessions keep what they began with, as on a direct connection.

// Account is what the leader says about a user in a database. Only the fields after mu change.
type Account struct {
	catalogState  string           // all that the answer depends on; compared, not read
	configVersion configVersion    // the leader's own
	ChangedAt     topology.Instant // what was dialed earlier may have found something else
	MayLogIn      bool             // nothing in the catalog keeps the user out

	unknown          bool // no server has answered
	HasLoginTriggers bool // login triggers may refuse any login, and set anything
	HasDateStyle     bool // the role or database has a DateStyle, which one in parts that a client brings does not build on

	callerOnce sync.Once
	callerData any // see CallerData

	mu             sync.Mutex
	passwordDigest string // a digest of the role's password hash, if the monitor can read that
	trials         map[trialKey]*Trial
}

// CallerData returns the value that the caller keeps with the account, and calls create for it the
// first time. The value is dropped with the account, so it suits whatever a catalog change invalidates.
func (a *Account) CallerData(create func() any) any {
	a.callerOnce.Do(func() { a.callerData = create() })
	return a.callerData
}

// unknownAccount assumes the worst, so that the client needs a new server connection.
func unknownAccount() *Account {
	return &Account{MayLogIn: true, unknown: true, HasLoginTriggers: true}
}

// setPasswordDigest discards the trial logins if the role's password has changed.
func (a *Account) setPasswordDigest(digest string) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.passwordDigest != digest {
		a.passwordDigest, a.trials = digest, nil
	}
}

// configVersion is when a leader started, and when it read its configuration. A process that was there
// then tells when it has done so itself, so only a later time means that it was read again.
type configVersion struct{ startedAt, loadedAt string }

func (v configVersion) differsFrom(current configVersion) bool {
	return current.startedAt != v.startedAt || current.loadedAt > v.loadedAt
}

// accountKey names one.
type accountKey struct{ user, database string }

// maxTrials bounds what an account keeps: clients may make up any number of startup
// parameters. maxAccounts is more than there are, as a rule.
const (
	maxTrials   = 1000
	maxAccounts = 50_000
)

// featuresQuery asks which optional parts accountQuery can have.
const featuresQuery = "SELECT to_regclass('pg_parameter_acl') IS NOT NULL, " + canReadHashesSQL // the table came with PostgreSQL 15

// accountQuery prepares the query for an account. Its parameters are a number, which is returned,
// and the names of user and database. It is planned once: that costs more than the answer.
//
// LookUpMemberships decide the startup parameter role, ALTER ROLE ... SET role, privileges on parameters
// and +group in pg_hba.conf. So the answer covers every role that the user is a direct or indirect
// member of, and every grant on the way with its options.
func accountQuery(parameterPrivileges, hashes bool) string {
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
		" FROM (SELECT false AS dathasloginevt) before_17," + // where pg_database has no such column, the name finds this one
		" LATERAL (SELECT oid, datdba, datallowconn, datconnlimit, dathasloginevt FROM pg_database WHERE datname = $3) d," +
		" pg_roles r WHERE r.rolname = $2"
}

const accountColumns = 7

// lookupParams are those of the connection that asks.
var lookupParams = []wire.Param{
	{Name: "application_name", Value: "lsnproxy-login"},
	{Name: "client_encoding", Value: "UTF8"},
	{Name: "default_transaction_isolation", Value: "read committed"},
	{Name: "statement_timeout", Value: "0"},
	{Name: "plan_cache_mode", Value: "force_generic_plan"},
	{Name: "jit", Value: "off"}, // the planner overestimates the recursive query
	{Name: "standard_conforming_strings", Value: "on"},
	{Name: "DateStyle", Value: "ISO"},
	{Name: "TimeZone", Value: "UTC"},
}

// The connection keeps the monitor role's own search path, which a configured lookup query may
// rely on. Every query string starts with one of these commands, which last until its end.
const (
	setCatalogPath = "SET LOCAL search_path = pg_catalog;"
	setMonitorPath = "SET LOCAL search_path TO DEFAULT;"
)

// lookupTimeout bounds a query.
const lookupTimeout = 2 * time.Second

// redialDelay is how long the registry does not connect after a server has refused the monitor.
const redialDelay = time.Second

// maxAccountAge is how old an answer may be that was asked for when a client had come.
const maxAccountAge = time.Second

// roleCache keeps the accounts and asks for them. It is a task like the sessions that wait for
// it, so that an answer costs them no change of thread.
type roleCache struct {
	auth *Authenticator
	loop *reactor.Loop

	identServerRuns func() bool // identServerRuns, except in tests

	mu struct {
		sync.Mutex
		task      reactor.Waker // the registry's own, once it runs
		takeBatch *lookupBatch  // that has not begun yet
		known     boundedMap[accountKey, *Account]
		roles     boundedMap[string, *credential] // as last read

		trusted boundedMap[string, time.Time] // see recordTrust
	}

	// The task's own.
	task          *reactor.Task
	line          *backend.Line
	address       string        // where it leads
	config        *activeConfig // by which it was opened
	deadline      time.Time     // when its present use has to be over
	hashStatement               // of line

	lastRefusal error // the last refusal of the monitor's login
	refusedAt   time.Time
}

// lookupBatch is one question, for all who came before it began.
type lookupBatch struct {
	accounts    map[accountKey]*Account // nil until the answer is there, and if there is none
	credentials map[string]*credential  // likewise, of those who have to prove themselves
	waiting     []reactor.Waker
	done        atomic.Bool
	panicked    bool // valid once it is over
}

// wake has the registry see whether the server that it asks takes no new connections.
func (r *roleCache) wake() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.mu.task.Wake()
}

func newRoleCache(a *Authenticator, loop *reactor.Loop) *roleCache {
	r := &roleCache{auth: a, loop: loop, identServerRuns: identServerRuns}
	r.mu.trusted = newBoundedMap[string, time.Time](maxAccounts)
	r.mu.known = newBoundedMap[accountKey, *Account](maxAccounts)
	r.mu.roles = newBoundedMap[string, *credential](maxAccounts)
	return r
}

// start begins to ask, until stop.
func (r *roleCache) start() {
	r.auth.env.Background.Add(1)
	if !r.loop.Post(func() { r.loop.Start(r) }) { // the engine has ended
		r.auth.env.Background.Done()
	}
}

// stop ends the task once the server's context has ended.
func (r *roleCache) stop() {
	r.loop.Post(func() {
		if r.line != nil {
			r.line.Interrupt()
		}
		r.wake()
	})
}

// lookUp is account, and with proof also what servers keep of the role to prove it by. If no
// server answers, that is the outdated credential, or nil.
func (r *roleCache) lookUp(client *Client, key accountKey, wantCredential bool) (*Account, *credential, error) {
	batch := r.joinBatch(key, wantCredential, client)
	deadline := time.Now().Add(2 * lookupTimeout)
	for !batch.done.Load() {
		switch cause := client.Task.Wait(deadline); {
		case cause&reactor.Closed != 0 || r.auth.env.Closing.Load():
			return nil, nil, clienterr.ErrShutdown
		case cause&reactor.Deadline != 0:
			return unknownAccount(), r.outdatedCredential(key.user), nil
		}
	}
	if batch.panicked {
		return nil, nil, clienterr.ErrInternal
	}
	a, cred := batch.accounts[key], batch.credentials[key.user]
	if a == nil {
		a = unknownAccount()
	}
	if cred == nil && wantCredential {
		cred = r.outdatedCredential(key.user)
	}
	return a, cred, nil
}

// joinBatch has a session take part in the next question.
func (r *roleCache) joinBatch(key accountKey, wantCredential bool, client *Client) *lookupBatch {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.mu.takeBatch == nil {
		r.mu.takeBatch = &lookupBatch{accounts: make(map[accountKey]*Account), credentials: make(map[string]*credential)}
		r.mu.task.WakeOn(client.Loop)
	}
	batch := r.mu.takeBatch
	batch.accounts[key] = nil
	if wantCredential {
		batch.credentials[key.user] = nil
	}
	batch.waiting = append(batch.waiting, client.Task.Waker())
	return batch
}

// hasCredential reports whether the role has ever had to prove itself.
func (r *roleCache) hasCredential(user string) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.mu.roles.get(user) != nil
}

// outdatedCredential returns the credential that was read last, marked as outdated, or nil.
func (r *roleCache) outdatedCredential(user string) *credential {
	r.mu.Lock()
	defer r.mu.Unlock()
	last := r.mu.roles.get(user)
	if last == nil {
		return nil
	}
	cred := *last
	cred.outdated = true
	return &cred
}

// Run implements reactor.Runner: it asks, one question after the other, until the server closes.
func (r *roleCache) Run(t *reactor.Task) {
	t.Resident()
	r.task = t
	r.mu.Lock()
	r.mu.task = t.Waker()
	r.mu.Unlock()
	for r.auth.ctx.Err() == nil {
		if r.line != nil && r.auth.env.Board.View().Rejects(r.address) {
			r.closeConn() // the server waits for it
		}
		if batch := r.takeBatch(); batch != nil {
			r.runBatch(batch)
		} else if t.Wait(time.Time{})&reactor.Closed != 0 {
			break
		}
	}
	r.closeConn()
	r.auth.env.Background.Done()
}

// Panicked implements the reactor's hook: the task starts again with a new connection.
func (r *roleCache) Panicked(any) {
	line := r.line
	r.line, r.prepared = nil, false
	defer r.loop.Start(r)
	if line != nil {
		line.Close()
	}
}

func (r *roleCache) takeBatch() *lookupBatch {
	r.mu.Lock()
	defer r.mu.Unlock()
	batch := r.mu.takeBatch
	r.mu.takeBatch = nil
	return batch
}

// runBatch asks what is to be known, and tells who waits for it.
func (r *roleCache) runBatch(batch *lookupBatch) {
	r.auth.env.Lookups.Add(1)
	batch.panicked = true // stands if ask panics
	defer func() {
		batch.done.Store(true)
		for _, w := range batch.waiting {
			w.WakeOn(r.loop)
		}
	}()
	if err := r.queryBatch(batch); err != nil && r.auth.ctx.Err() == nil {
		r.auth.env.WarnRepeated("cannot look up roles: each login needs a new server connection", "error", err)
	}
	batch.panicked = false
}

// queryBatch asks for all at once. If the server does not like that, each is asked for by itself:
// what is wrong with one name, which may be any bytes, is not to be the others' loss.
func (r *roleCache) queryBatch(batch *lookupBatch) error {
	keys, users := r.validNames(batch)
	if len(users) > 0 && r.prepared {
		rows, err := r.query(accountsSQL(keys) + r.credentialsSQL(users))
		if err == nil {
			r.storeAccounts(batch.accounts, keys, rows)
			return r.storeCredentials(batch.credentials, users, slices.DeleteFunc(rows, func(row []string) bool { return len(row) == accountColumns }))
		}
		if !backend.Refused(err) {
			return err
		}
	}
	if err := r.queryAccounts(batch.accounts, keys); err != nil {
		return err
	}
	return r.queryCredentials(batch.credentials, users)
}

// validNames are the names that a server takes. Of others it knows nothing.
func (r *roleCache) validNames(batch *lookupBatch) (keys []accountKey, users []string) {
	for key := range batch.accounts {
		if utf8.ValidString(key.user) && utf8.ValidString(key.database) {
			keys = append(keys, key)
		}
	}
	for user := range batch.credentials {
		if utf8.ValidString(user) {
			users = append(users, user)
		} else {
			batch.credentials[user] = &credential{iterations: r.iterations}
		}
	}
	return keys, users
}

// queryAccounts fills in the accounts.
func (r *roleCache) queryAccounts(accounts map[accountKey]*Account, keys []accountKey) error {
	if len(keys) == 0 {
		return nil
	}
	rows, err := r.query(accountsSQL(keys))
	if r.line != nil && err != nil && backend.ErrorOf(err).Code == sqlstate.InsufficientPrivilege { // the monitor has lost access to password hashes
		r.closeConn()
		rows, err = r.query(accountsSQL(keys))
	}
	if r.line != nil && backend.Refused(err) && len(keys) > 1 {
		for _, key := range keys {
			if rows, err := r.query(accountsSQL([]accountKey{key})); err == nil {
				r.storeAccounts(accounts, []accountKey{key}, rows)
			}
		}
		return nil
	}
	if err == nil {
		r.storeAccounts(accounts, keys, rows)
	}
	return err
}

// accountsSQL asks for accounts.
func accountsSQL(keys []accountKey) string {
	var sql strings.Builder
	sql.WriteString(setCatalogPath)
	for i, key := range keys {
		sql.WriteString("EXECUTE account(" + strconv.Itoa(i+1) + ", " + quoteLiteral(key.user) + ", " + quoteLiteral(key.database) + ");")
	}
	return sql.String()
}

// query puts a question to a server.
func (r *roleCache) query(sql string) ([][]string, error) {
	return r.withConn(func() ([][]string, error) { return r.queryOpenConn(sql) })
}

// queryOpenConn puts one on the line that is in use.
func (r *roleCache) queryOpenConn(sql string) ([][]string, error) {
	if err := r.auth.ctx.Err(); err != nil {
		return nil, err
	}
	return r.line.AskUntil(r.deadline, sql)
}

// withConn has ask use a line to a server that serves, once more a new one if the old one is lost.
func (r *roleCache) withConn(run func() ([][]string, error)) ([][]string, error) {
	for {
		v := r.auth.env.Board.View()
		node := ServingNode(v)
		if node == placement.NoNode {
			return nil, errNoNode
		}
		address := v.Nodes[node].Address
		if r.address != address {
			r.closeConn()
		}
		if r.config != r.auth.config.Load() {
			r.reconnect(node)
		}
		r.deadline = time.Now().Add(lookupTimeout)
		reused := r.line != nil
		err := r.dial(node, address)
		var rows [][]string
		if err == nil {
			rows, err = run()
		}
		if err == nil {
			return rows, nil
		}
		if !backend.Refused(err) || backend.Unavailable(err) {
			r.closeConn()
			if reused && r.auth.ctx.Err() == nil {
				continue
			}
		}
		return nil, err
	}
}

// reconnect applies a new configuration. It keeps the open connection if no other can be opened:
// the monitor's password may have changed on the server before it has in the configuration.
func (r *roleCache) reconnect(node int) {
	old, prepared, before := r.line, r.prepared, r.config
	r.config, r.lastRefusal = r.auth.config.Load(), nil
	if old == nil || before.Auth.Lookup != r.config.Auth.Lookup {
		r.closeConn()
		return
	}
	r.line, r.prepared, r.deadline = nil, false, time.Now().Add(lookupTimeout)
	if err := r.dial(node, r.address); err != nil {
		r.auth.env.Log.Warn("cannot connect with the reloaded configuration: roles are looked up over the old connection", "error", err)
		r.line, r.prepared = old, prepared
		return
	}
	old.Close()
}

// monitorLogin is the login for the proxy's own queries about roles.
func (a *Authenticator) monitorLogin(node int) backend.Login {
	user, password, database := a.env.Watcher.Login()
	return backend.Login{
		User: user, Password: password, Database: database, Params: lookupParams,
		TLS: a.config.Load().ServerTLS, Verify: a.env.Watcher.Verifier(node),
	}
}

func (r *roleCache) dial(node int, address string) (err error) {
	if r.line != nil {
		return nil
	}
	if r.lastRefusal != nil && time.Since(r.refusedAt) < redialDelay {
		return r.lastRefusal
	}
	ctx, cancel := context.WithDeadline(r.auth.ctx, r.deadline)
	defer cancel()
	login := r.auth.monitorLogin(node)
	var line *backend.Line
	r.task.Offload(func() { line, err = backend.Open(ctx, address, login) })
	if clienterr.IsLoginRefused(err) {
		r.lastRefusal, r.refusedAt = err, time.Now()
	}
	if err != nil {
		return err
	}
	if err := line.Attach(r.loop); err != nil {
		return err
	}
	r.line, r.address = line, address
	if err = r.prepareAccountQuery(); err != nil {
		r.closeConn()
	}
	return err
}

func (r *roleCache) prepareAccountQuery() error {
	rows, err := r.queryOpenConn(setCatalogPath + featuresQuery)
	if err != nil {
		return err
	}
	if len(rows) != 1 || len(rows[0]) != 2 {
		return clienterr.ErrUnexpectedResponse
	}
	_, err = r.queryOpenConn(setCatalogPath + accountQuery(rows[0][0] == "t", rows[0][1] == "t" && r.config.Auth.Lookup != "off"))
	return err
}

func (r *roleCache) closeConn() {
	if r.line != nil {
		r.line.Close()
		r.line, r.prepared = nil, false
	}
}

// storeAccounts takes in what a server has said of keys.
func (r *roleCache) storeAccounts(accounts map[accountKey]*Account, keys []accountKey, rows [][]string) {
	now := topology.Now()
	for _, key := range keys {
		accounts[key] = &Account{ChangedAt: now} // there is none
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, row := range rows {
		if len(row) != accountColumns {
			continue
		}
		i, err := strconv.Atoi(row[0])
		if err != nil || i < 1 || i > len(keys) {
			continue
		}
		key, mayLogIn, triggers, state, version := keys[i-1], row[1] == "t", row[2] == "t", row[3], configVersion{row[4], row[5]}
		a := r.mu.known.get(key)
		if a != nil && (version.startedAt == "" || !a.configVersion.differsFrom(version)) { // a follower answers while the leader is not seen: its files are others
			version = a.configVersion
		}
		if a == nil || a.catalogState != state || a.configVersion != version || a.MayLogIn != mayLogIn || a.HasLoginTriggers != triggers {
			a = &Account{catalogState: state, configVersion: version, ChangedAt: now, MayLogIn: mayLogIn, HasLoginTriggers: triggers, HasDateStyle: strings.Contains(strings.ToLower(state), "datestyle=")}
			r.mu.known.set(key, a)
		}
		a.setPasswordDigest(row[6])
		accounts[key] = a
	}
}

// quoteLiteral makes a string constant.
func quoteLiteral(text string) string { return "'" + strings.ReplaceAll(text, "'", "''") + "'" }

var errNoNode = &wire.Error{Code: sqlstate.CannotConnectNow, Message: "no node is usable"}

// ServingNode returns the leader, or else a usable follower.
func ServingNode(v *topology.View) int {
	if v.Leader != topology.NoLeader {
		return v.Leader
	}
	return placement.Pick(v, placement.Ask{Stay: placement.NoNode}).Node
}
