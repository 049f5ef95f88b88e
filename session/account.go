package session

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
	"github.com/lsnproxy/lsnproxy/reactor"
	"github.com/lsnproxy/lsnproxy/topology"
	"github.com/lsnproxy/lsnproxy/wire"
)

// Who logs in is to find what a direct login would find at that moment, whoever has
// changed what and where. So the leader is asked at each login, by a question that began
// after the client had come, over a connection that stays open: one at a time, which
// serves all who have come meanwhile. That costs a login a round trip, and the server no
// process. If the answer is another than the last time, connections of before are not
// for those who log in now, and what a client is told is learned anew.
//
// Whoever is not let in by the answer is referred to the server itself, whose refusal he is
// told. Sessions that are there keep what they have begun with, as on a direct connection.

// account is what the leader says of a user in a database. All but the greetings never
// changes.
type account struct {
	text  string           // all that the answer depends on; compared, not read
	files files            // the leader's own
	since topology.Instant // what was dialed earlier may have found something else
	open  bool             // nothing that can be asked for keeps the user out

	triggers bool // what runs at a login may set anything, by what the client brings
	dated    bool // the role or database has a DateStyle, which one in parts that a client brings does not build on

	mu        sync.Mutex
	greetings map[string]*greeting         // by the fingerprint of the connections
	brought   map[string]map[string]string // what clients bring, as SHOW tells it; nil if SET does not take it
	knocks    [3]*knocking                 // whether the server lets everybody in from here; for both kinds of replication
}

// files is when a leader started, and when it read its configuration. A process that was there
// then tells when it has done so itself, so only a later time means that it was read again.
type files struct{ started, loaded string }

func (f files) changed(now files) bool { return now.started != f.started || now.loaded > f.loaded }

// accountKey names one.
type accountKey struct{ user, database string }

// maxGreetings bounds what an account keeps: clients may make up any number of startup
// parameters. maxAccounts is more than there are, as a rule.
const (
	maxGreetings = 1000
	maxAccounts  = 50_000
)

// accountQuery asks for an account by a number, which comes back, and the names of user and
// database. Of a role that is not there, or may not log in, the server says more when it is
// asked to let it in. It is planned once: that costs more than the answer.
const accountQuery = "PREPARE account(int, name, name) AS SELECT $1, r.rolcanlogin AND (r.rolvaliduntil > pg_catalog.now()) IS NOT FALSE AND r.rolconnlimit <> 0" +
	" AND d.datallowconn AND d.datconnlimit NOT IN (0, -2) AND pg_catalog.has_database_privilege(r.oid, d.oid, 'CONNECT'), d.dathasloginevt," +
	" pg_catalog.concat_ws(' ', r.oid, r.rolsuper, d.oid, ARRAY(SELECT s FROM pg_catalog.pg_db_role_setting s" +
	" WHERE s.setdatabase IN (0, d.oid) AND s.setrole IN (0, r.oid) ORDER BY s.setdatabase, s.setrole))," +
	" CASE WHEN pg_catalog.pg_is_in_recovery() THEN '' ELSE pg_catalog.pg_postmaster_start_time()::text END, pg_catalog.pg_conf_load_time()::text" +
	" FROM (SELECT false AS dathasloginevt) before_17," + // where pg_database has no such column, the name finds this one
	" LATERAL (SELECT oid, datallowconn, datconnlimit, dathasloginevt FROM pg_catalog.pg_database WHERE datname = $3) d," +
	" pg_catalog.pg_roles r WHERE r.rolname = $2"

const accountColumns = 6

// accountParams are those of the connection that asks.
var accountParams = []wire.Param{
	{Name: "application_name", Value: "lsnproxy-login"},
	{Name: "client_encoding", Value: "UTF8"},
	{Name: "default_transaction_isolation", Value: "read committed"},
	{Name: "statement_timeout", Value: "0"},
	{Name: "plan_cache_mode", Value: "force_generic_plan"},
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

// accountTimeout bounds a question. When it is over, the last answer counts.
const accountTimeout = 2 * time.Second

// accountFresh is how old an answer may be that was asked for when a client had come.
const accountFresh = time.Second

// registry keeps the accounts and asks for them. It is a task like the sessions that wait for
// it, so that an answer costs them no change of thread.
type registry struct {
	srv  *Server
	loop *reactor.Loop

	mu struct {
		sync.Mutex
		task  reactor.Waker // the registry's own, once it runs
		next  *inquiry      // that has not begun yet
		known map[accountKey]*account
		roles map[string]*credential
	}

	// The task's own.
	task    *reactor.Task
	line    *backend.Line
	address string         // where it leads
	by      *configuration // by which it was opened
	until   time.Time      // when its present use has to be over
	reads   bool           // the line can ask for secrets
	path    string         // the command that sets the search path for reading secrets
	rounds  int            // of hashing that servers give new secrets; 0: not known
}

// inquiry is one question, for all who came before it began.
type inquiry struct {
	accounts map[accountKey]*account // nil until the answer is there, and if there is none
	roles    map[string]*credential  // likewise, of those who have to prove themselves
	waiting  []reactor.Waker
	over     atomic.Bool
}

// look has the registry see whether the server that it asks takes no new connections.
func (r *registry) look() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.mu.task.Wake()
}

func newRegistry(s *Server, loop *reactor.Loop) *registry {
	r := &registry{srv: s, loop: loop}
	r.mu.known = make(map[accountKey]*account)
	r.mu.roles = make(map[string]*credential)
	return r
}

// start begins to ask, until stop.
func (r *registry) start() {
	r.srv.loads.Add(1)
	if !r.loop.Post(func() { r.loop.Start(r) }) { // the engine has ended
		r.srv.loads.Done()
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

// account returns what a server says now of the one that logs in. If no server answers it
// is what was said last, or an account of which nothing is known.
func (r *registry) account(s *session, key accountKey) (*account, error) {
	a, _, err := r.inquire(s, key, false)
	return a, err
}

// inquire is account, and with proof also what servers keep of the role to prove it by; nil
// if none has ever said.
func (r *registry) inquire(s *session, key accountKey, proof bool) (*account, *credential, error) {
	q := r.join(key, proof, s)
	deadline := time.Now().Add(2 * accountTimeout)
	for !q.over.Load() {
		switch cause := s.task.Wait(deadline); {
		case cause&reactor.Closed != 0 || s.srv.closing.Load():
			return nil, nil, errClosed
		case cause&reactor.Deadline != 0:
			a, c := r.last(key)
			return a, c, nil
		}
	}
	a, c := r.last(key)
	if now := q.accounts[key]; now != nil {
		a = now
	}
	if now := q.roles[key.user]; now != nil {
		c = now
	}
	return a, c, nil
}

// join has a session take part in the next question.
func (r *registry) join(key accountKey, proof bool, s *session) *inquiry {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.mu.next == nil {
		r.mu.next = &inquiry{accounts: make(map[accountKey]*account), roles: make(map[string]*credential)}
		r.mu.task.WakeOn(s.loop)
	}
	q := r.mu.next
	q.accounts[key] = nil
	if proof {
		q.roles[key.user] = nil
	}
	q.waiting = append(q.waiting, s.waker())
	return q
}

// proves reports whether the role has ever had to prove itself.
func (r *registry) proves(user string) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.mu.roles[user] != nil
}

func (r *registry) last(key accountKey) (*account, *credential) {
	r.mu.Lock()
	defer r.mu.Unlock()
	a := r.mu.known[key]
	if a == nil {
		a = &account{open: true}
	}
	return a, r.mu.roles[key.user]
}

// Run implements reactor.Runner: it asks, one question after the other, until the server closes.
func (r *registry) Run(t *reactor.Task) {
	t.Resident()
	r.task = t
	r.mu.Lock()
	r.mu.task = t.Waker()
	r.mu.Unlock()
	for r.srv.ctx.Err() == nil {
		if r.line != nil && r.srv.board.View().Rejects(r.address) {
			r.hangUp() // the server waits for it
		}
		if q := r.next(); q != nil {
			r.answer(q)
		} else if t.Wait(time.Time{})&reactor.Closed != 0 {
			break
		}
	}
	r.hangUp()
	r.srv.loads.Done()
}

// Panicked implements the reactor's hook: who waits hears what was said last, and all begins anew.
func (r *registry) Panicked(any) {
	r.line, r.reads = nil, false
	r.loop.Start(r)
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
	r.srv.counters.Lookups.Add(1)
	if err := r.ask(q); err != nil && r.srv.ctx.Err() == nil {
		r.srv.log.Warn("what a login would find could not be asked for: the last answer counts", "error", err)
	}
	q.over.Store(true)
	for _, w := range q.waiting {
		w.WakeOn(r.loop)
	}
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
func (r *registry) askAccounts(accounts map[accountKey]*account, keys []accountKey) error {
	if len(keys) == 0 {
		return nil
	}
	rows, err := r.put(accountsText(keys))
	if backend.Refused(err) && len(keys) > 1 {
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
		sql.WriteString("EXECUTE account(" + itoa(i+1) + ", " + quoted(key.user) + ", " + quoted(key.database) + ");")
	}
	return sql.String()
}

// put puts a question to a server.
func (r *registry) put(sql string) ([][]string, error) {
	return r.use(func() ([][]string, error) { return r.query(sql) })
}

// query puts one on the line that is in use.
func (r *registry) query(sql string) ([][]string, error) {
	if err := r.srv.ctx.Err(); err != nil {
		return nil, err
	}
	return r.line.AskUntil(r.until, sql)
}

// use has ask use a line to a server that serves, once more a new one if the old one is lost.
func (r *registry) use(ask func() ([][]string, error)) ([][]string, error) {
	for {
		v := r.srv.board.View()
		node := firstServing(v)
		if node == noNode {
			return nil, errNoNode
		}
		address := v.Nodes[node].Address
		if r.address != address || r.by != r.srv.options() {
			r.hangUp()
		}
		r.until = time.Now().Add(accountTimeout)
		old := r.line != nil
		err := r.dial(address)
		var rows [][]string
		if err == nil {
			rows, err = ask()
		}
		if err == nil {
			return rows, nil
		}
		if !backend.Refused(err) || backend.Unavailable(err) {
			r.hangUp()
			if old && r.srv.ctx.Err() == nil {
				continue
			}
		}
		return nil, err
	}
}

func (r *registry) dial(address string) (err error) {
	if r.line != nil {
		return nil
	}
	ctx, cancel := context.WithDeadline(r.srv.ctx, r.until)
	defer cancel()
	user, password, database := r.srv.watch.Login()
	login := backend.Login{User: user, Password: password, Database: database, Params: accountParams, TLS: r.srv.options().Monitor.TLS}
	r.by = r.srv.options()
	var line *backend.Line
	r.task.Offload(func() { line, err = backend.Open(ctx, address, login) })
	if err != nil {
		return err
	}
	if err := line.Attach(r.loop); err != nil {
		return err
	}
	r.line, r.address = line, address
	if _, err = r.query(catalogPath + accountQuery); err != nil {
		r.hangUp()
	}
	return err
}

func (r *registry) hangUp() {
	if r.line != nil {
		r.line.Close()
		r.line, r.reads = nil, false
	}
}

// learn takes in what a server has said of keys.
func (r *registry) learn(accounts map[accountKey]*account, keys []accountKey, rows [][]string) {
	now := topology.Now()
	for _, key := range keys {
		accounts[key] = &account{since: now} // there is none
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
		a := r.mu.known[key]
		if a != nil && (read.started == "" || !a.files.changed(read)) { // a follower answers while the leader is not seen: its files are others
			read = a.files
		}
		if a == nil || a.text != text || a.files != read || a.open != open || a.triggers != triggers {
			a = &account{text: text, files: read, since: now, open: open, triggers: triggers, dated: strings.Contains(strings.ToLower(text), "datestyle=")}
			if len(r.mu.known) >= maxAccounts {
				for any := range r.mu.known {
					delete(r.mu.known, any)
					break
				}
			}
			r.mu.known[key] = a
		}
		accounts[key] = a
	}
}

// quoted makes a string constant.
func quoted(text string) string { return "'" + strings.ReplaceAll(text, "'", "''") + "'" }
