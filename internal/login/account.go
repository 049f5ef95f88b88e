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
	text      string           // all that the answer depends on; compared, not read
	files     files            // the leader's own
	ChangedAt topology.Instant // what was dialed earlier may have found something else
	MayLogIn  bool             // nothing in the catalog keeps the user out

	unknown          bool // no server has answered
	HasLoginTriggers bool // login triggers may refuse any login, and set anything
	HasDateStyle     bool // the role or database has a DateStyle, which one in parts that a client brings does not build on

	callerOnce sync.Once
	callerData any // see CallerData

	mu       sync.Mutex
	password string // a digest of the role's password hash, if the monitor can read that
	trials   map[trialKey]*Trial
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

// notePassword discards the trial logins if the role's password has changed.
func (a *Account) notePassword(digest string) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.password != digest {
		a.password, a.trials = digest, nil
	}
}

// files is when a leader started, and when it read its configuration. A process that was there
// then tells when it has done so itself, so only a later time means that it was read again.
type files struct{ started, loaded string }

func (f files) changed(now files) bool { return now.started != f.started || now.loaded > f.loaded }

// accountKey names one.
type accountKey struct{ user, database string }

// maxTrials bounds what an account keeps: clients may make up any number of startup
// parameters. maxAccounts is more than there are, as a rule.
const (
	maxTrials   = 1000
	maxAccounts = 50_000
)

// featuresQuery asks which optional parts accountQuery can have.
const featuresQuery = "SELECT to_regclass('pg_parameter_acl') IS NOT NULL, " + readsHashes // the table came with PostgreSQL 15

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

// accountParams are those of the connection that asks.
var accountParams = []wire.Param{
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
	catalogPath = "SET LOCAL search_path = pg_catalog;"
	monitorPath = "SET LOCAL search_path TO DEFAULT;"
)

// accountTimeout bounds a query.
const accountTimeout = 2 * time.Second

// redialPause is how long the registry does not connect after a server has refused the monitor.
const redialPause = time.Second

// accountFresh is how old an answer may be that was asked for when a client had come.
const accountFresh = time.Second

// registry keeps the accounts and asks for them. It is a task like the sessions that wait for
// it, so that an answer costs them no change of thread.
type registry struct {
	auth *Authenticator
	loop *reactor.Loop

	identRuns func() bool // identServerRuns, except in tests

	mu struct {
		sync.Mutex
		task  reactor.Waker // the registry's own, once it runs
		next  *inquiry      // that has not begun yet
		known boundedMap[accountKey, *Account]
		roles boundedMap[string, *credential] // as last read

		trusted boundedMap[string, time.Time] // see recordTrust
	}

	// The task's own.
	task        *reactor.Task
	line        *backend.Line
	address     string        // where it leads
	by          *activeConfig // by which it was opened
	until       time.Time     // when its present use has to be over
	secretQuery               // of line

	refused   error // the last refusal of the monitor's login
	refusedAt time.Time
}

// inquiry is one question, for all who came before it began.
type inquiry struct {
	accounts map[accountKey]*Account // nil until the answer is there, and if there is none
	roles    map[string]*credential  // likewise, of those who have to prove themselves
	waiting  []reactor.Waker
	over     atomic.Bool
	panicked bool // valid once it is over
}

// look has the registry see whether the server that it asks takes no new connections.
func (r *registry) look() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.mu.task.Wake()
}

func newRegistry(g *Authenticator, loop *reactor.Loop) *registry {
	r := &registry{auth: g, loop: loop, identRuns: identServerRuns}
	r.mu.trusted = newBoundedMap[string, time.Time](maxAccounts)
	r.mu.known = newBoundedMap[accountKey, *Account](maxAccounts)
	r.mu.roles = newBoundedMap[string, *credential](maxAccounts)
	return r
}

// start begins to ask, until stop.
func (r *registry) start() {
	r.auth.env.Background.Add(1)
	if !r.loop.Post(func() { r.loop.Start(r) }) { // the engine has ended
		r.auth.env.Background.Done()
	}
}

// stop ends the task once the server's context has ended.
func (r *registry) stop() {
	r.loop.Post(func() {
		if r.line != nil {
			r.line.Interrupt()
		}
		r.look()
	})
}

// inquire is account, and with proof also what servers keep of the role to prove it by. If no
// server answers, that is the outdated credential, or nil.
func (r *registry) inquire(client *Client, key accountKey, proof bool) (*Account, *credential, error) {
	q := r.join(key, proof, client)
	deadline := time.Now().Add(2 * accountTimeout)
	for !q.over.Load() {
		switch cause := client.Task.Wait(deadline); {
		case cause&reactor.Closed != 0 || r.auth.env.Closing.Load():
			return nil, nil, clienterr.ErrShutdown
		case cause&reactor.Deadline != 0:
			return unknownAccount(), r.outdatedCredential(key.user), nil
		}
	}
	if q.panicked {
		return nil, nil, clienterr.ErrInternal
	}
	a, c := q.accounts[key], q.roles[key.user]
	if a == nil {
		a = unknownAccount()
	}
	if c == nil && proof {
		c = r.outdatedCredential(key.user)
	}
	return a, c, nil
}

// join has a session take part in the next question.
func (r *registry) join(key accountKey, proof bool, client *Client) *inquiry {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.mu.next == nil {
		r.mu.next = &inquiry{accounts: make(map[accountKey]*Account), roles: make(map[string]*credential)}
		r.mu.task.WakeOn(client.Loop)
	}
	q := r.mu.next
	q.accounts[key] = nil
	if proof {
		q.roles[key.user] = nil
	}
	q.waiting = append(q.waiting, client.Task.Waker())
	return q
}

// proves reports whether the role has ever had to prove itself.
func (r *registry) proves(user string) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.mu.roles.get(user) != nil
}

// outdatedCredential returns the credential that was read last, marked as outdated, or nil.
func (r *registry) outdatedCredential(user string) *credential {
	r.mu.Lock()
	defer r.mu.Unlock()
	last := r.mu.roles.get(user)
	if last == nil {
		return nil
	}
	c := *last
	c.outdated = true
	return &c
}

// Run implements reactor.Runner: it asks, one question after the other, until the server closes.
func (r *registry) Run(t *reactor.Task) {
	t.Resident()
	r.task = t
	r.mu.Lock()
	r.mu.task = t.Waker()
	r.mu.Unlock()
	for r.auth.ctx.Err() == nil {
		if r.line != nil && r.auth.env.Board.View().Rejects(r.address) {
			r.hangUp() // the server waits for it
		}
		if q := r.next(); q != nil {
			r.answer(q)
		} else if t.Wait(time.Time{})&reactor.Closed != 0 {
			break
		}
	}
	r.hangUp()
	r.auth.env.Background.Done()
}

// Panicked implements the reactor's hook: the task starts again with a new connection.
func (r *registry) Panicked(any) {
	line := r.line
	r.line, r.reads = nil, false
	defer r.loop.Start(r)
	if line != nil {
		line.Close()
	}
}

func (r *registry) next() *inquiry {
	r.mu.Lock()
	defer r.mu.Unlock()
	q := r.mu.next
	r.mu.next = nil
	return q
}

// answer asks what is to be known, and tells who waits for it.
func (r *registry) answer(q *inquiry) {
	r.auth.env.Lookups.Add(1)
	q.panicked = true // stands if ask panics
	defer func() {
		q.over.Store(true)
		for _, w := range q.waiting {
			w.WakeOn(r.loop)
		}
	}()
	if err := r.ask(q); err != nil && r.auth.ctx.Err() == nil {
		r.auth.env.WarnRepeated("cannot look up roles: each login needs a new server connection", "error", err)
	}
	q.panicked = false
}

// ask asks for all at once. If the server does not like that, each is asked for by itself:
// what is wrong with one name, which may be any bytes, is not to be the others' loss.
func (r *registry) ask(q *inquiry) error {
	keys, users := r.askable(q)
	if len(users) > 0 && r.reads {
		rows, err := r.put(accountsText(keys) + r.verifiersText(users))
		if err == nil {
			r.learn(q.accounts, keys, rows)
			return r.learnRoles(q.roles, users, slices.DeleteFunc(rows, func(row []string) bool { return len(row) == accountColumns }))
		}
		if !backend.Refused(err) {
			return err
		}
	}
	if err := r.askAccounts(q.accounts, keys); err != nil {
		return err
	}
	return r.askRoles(q.roles, users)
}

// askable are the names that a server takes. Of others it knows nothing.
func (r *registry) askable(q *inquiry) (keys []accountKey, users []string) {
	for key := range q.accounts {
		if utf8.ValidString(key.user) && utf8.ValidString(key.database) {
			keys = append(keys, key)
		}
	}
	for user := range q.roles {
		if utf8.ValidString(user) {
			users = append(users, user)
		} else {
			q.roles[user] = &credential{rounds: r.rounds}
		}
	}
	return keys, users
}

// askAccounts fills in the accounts.
func (r *registry) askAccounts(accounts map[accountKey]*Account, keys []accountKey) error {
	if len(keys) == 0 {
		return nil
	}
	rows, err := r.put(accountsText(keys))
	if r.line != nil && err != nil && backend.ErrorOf(err).Code == sqlstate.InsufficientPrivilege { // the monitor has lost access to password hashes
		r.hangUp()
		rows, err = r.put(accountsText(keys))
	}
	if r.line != nil && backend.Refused(err) && len(keys) > 1 {
		for _, key := range keys {
			if rows, err := r.put(accountsText([]accountKey{key})); err == nil {
				r.learn(accounts, []accountKey{key}, rows)
			}
		}
		return nil
	}
	if err == nil {
		r.learn(accounts, keys, rows)
	}
	return err
}

// accountsText asks for accounts.
func accountsText(keys []accountKey) string {
	var sql strings.Builder
	sql.WriteString(catalogPath)
	for i, key := range keys {
		sql.WriteString("EXECUTE account(" + strconv.Itoa(i+1) + ", " + quoted(key.user) + ", " + quoted(key.database) + ");")
	}
	return sql.String()
}

// put puts a question to a server.
func (r *registry) put(sql string) ([][]string, error) {
	return r.use(func() ([][]string, error) { return r.query(sql) })
}

// query puts one on the line that is in use.
func (r *registry) query(sql string) ([][]string, error) {
	if err := r.auth.ctx.Err(); err != nil {
		return nil, err
	}
	return r.line.AskUntil(r.until, sql)
}

// use has ask use a line to a server that serves, once more a new one if the old one is lost.
func (r *registry) use(ask func() ([][]string, error)) ([][]string, error) {
	for {
		v := r.auth.env.Board.View()
		node := ServingNode(v)
		if node == placement.NoNode {
			return nil, errNoNode
		}
		address := v.Nodes[node].Address
		if r.address != address {
			r.hangUp()
		}
		if r.by != r.auth.config.Load() {
			r.reconnect(node)
		}
		r.until = time.Now().Add(accountTimeout)
		old := r.line != nil
		err := r.dial(node, address)
		var rows [][]string
		if err == nil {
			rows, err = ask()
		}
		if err == nil {
			return rows, nil
		}
		if !backend.Refused(err) || backend.Unavailable(err) {
			r.hangUp()
			if old && r.auth.ctx.Err() == nil {
				continue
			}
		}
		return nil, err
	}
}

// reconnect applies a new configuration. It keeps the open connection if no other can be opened:
// the monitor's password may have changed on the server before it has in the configuration.
func (r *registry) reconnect(node int) {
	old, reads, before := r.line, r.reads, r.by
	r.by, r.refused = r.auth.config.Load(), nil
	if old == nil || before.Auth.Lookup != r.by.Auth.Lookup {
		r.hangUp()
		return
	}
	r.line, r.reads, r.until = nil, false, time.Now().Add(accountTimeout)
	if err := r.dial(node, r.address); err != nil {
		r.auth.env.Log.Warn("cannot connect with the reloaded configuration: roles are looked up over the old connection", "error", err)
		r.line, r.reads = old, reads
		return
	}
	old.Close()
}

// monitorLogin is the login for the proxy's own queries about roles.
func (g *Authenticator) monitorLogin(node int) backend.Login {
	user, password, database := g.env.Watcher.Login()
	return backend.Login{
		User: user, Password: password, Database: database, Params: accountParams,
		TLS: g.config.Load().ServerTLS, Verify: g.env.Watcher.Verifier(node),
	}
}

func (r *registry) dial(node int, address string) (err error) {
	if r.line != nil {
		return nil
	}
	if r.refused != nil && time.Since(r.refusedAt) < redialPause {
		return r.refused
	}
	ctx, cancel := context.WithDeadline(r.auth.ctx, r.until)
	defer cancel()
	login := r.auth.monitorLogin(node)
	var line *backend.Line
	r.task.Offload(func() { line, err = backend.Open(ctx, address, login) })
	if clienterr.IsLoginRefused(err) {
		r.refused, r.refusedAt = err, time.Now()
	}
	if err != nil {
		return err
	}
	if err := line.Attach(r.loop); err != nil {
		return err
	}
	r.line, r.address = line, address
	if err = r.prepareAccountQuery(); err != nil {
		r.hangUp()
	}
	return err
}

func (r *registry) prepareAccountQuery() error {
	rows, err := r.query(catalogPath + featuresQuery)
	if err != nil {
		return err
	}
	if len(rows) != 1 || len(rows[0]) != 2 {
		return clienterr.ErrUnexpectedResponse
	}
	_, err = r.query(catalogPath + accountQuery(rows[0][0] == "t", rows[0][1] == "t" && r.by.Auth.Lookup != "off"))
	return err
}

func (r *registry) hangUp() {
	if r.line != nil {
		r.line.Close()
		r.line, r.reads = nil, false
	}
}

// learn takes in what a server has said of keys.
func (r *registry) learn(accounts map[accountKey]*Account, keys []accountKey, rows [][]string) {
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
		key, open, triggers, text, read := keys[i-1], row[1] == "t", row[2] == "t", row[3], files{row[4], row[5]}
		a := r.mu.known.get(key)
		if a != nil && (read.started == "" || !a.files.changed(read)) { // a follower answers while the leader is not seen: its files are others
			read = a.files
		}
		if a == nil || a.text != text || a.files != read || a.MayLogIn != open || a.HasLoginTriggers != triggers {
			a = &Account{text: text, files: read, ChangedAt: now, MayLogIn: open, HasLoginTriggers: triggers, HasDateStyle: strings.Contains(strings.ToLower(text), "datestyle=")}
			r.mu.known.set(key, a)
		}
		a.notePassword(row[6])
		accounts[key] = a
	}
}

// quoted makes a string constant.
func quoted(text string) string { return "'" + strings.ReplaceAll(text, "'", "''") + "'" }

var errNoNode = &wire.Error{Code: sqlstate.CannotConnectNow, Message: "no node is usable"}

// ServingNode returns the leader, or else a usable follower.
func ServingNode(v *topology.View) int {
	if v.Leader != topology.NoLeader {
		return v.Leader
	}
	return placement.Pick(v, placement.Ask{Stay: placement.NoNode}).Node
}
