package login

import (
	"context"
	"crypto/sha256"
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

// roleCache looks up accounts and password hashes on a server, and keeps the latest results. It
// runs as a task (a coroutine) on an event loop, like the sessions that wait for it, so that a
// lookup needs no thread switch. Other tasks may use only those mutable fields that are inside the
// mu struct.
type roleCache struct {
	auth *Authenticator
	loop *reactor.Loop

	// reports whether an ident server may be running on this host; tests replace the function
	identServerRuns func() bool

	mu struct {
		sync.Mutex
		task        reactor.Waker // wakes the lookup task; zero until the task runs
		nextBatch   *lookupBatch  // the batch that has not started yet; nil if no client waits
		accounts    boundedMap[accountKey, *Account]
		credentials boundedMap[string, *credential] // the credential that was last read for each role

		// for each console user, when a server last accepted a login from this host without a
		// password
		trusted boundedMap[string, time.Time]
	}

	// The following fields are used only by the task that runs the lookups.
	task          *reactor.Task
	line          *backend.Line
	address       string        // the address of the server that the lookup connection leads to
	config        *activeConfig // the configuration that was last applied to the lookup connection
	deadline      time.Time     // for the lookup in progress
	hashStatement               // the statement for reading password hashes that is prepared on the lookup connection

	lastRefusal error // the server's error for the last refused login of the monitoring role
	refusedAt   time.Time
}

// lookupBatch is one lookup, shared by all clients that arrived before it started.
type lookupBatch struct {
	accounts map[accountKey]*Account // a value is nil until the result arrives, and stays nil if the lookup fails
	// credentials holds the password hashes by user, for the clients that need one. A value is nil
	// until the result arrives, and stays nil if the lookup fails.
	credentials map[string]*credential
	waiting     []reactor.Waker
	done        atomic.Bool
	panicked    bool // the lookup panicked; valid only after the batch has finished
}

// wakeLookupTask wakes the lookup task, which then checks whether its server still accepts connections.
func (r *roleCache) wakeLookupTask() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.mu.task.Wake()
}

func newRoleCache(a *Authenticator, loop *reactor.Loop) *roleCache {
	r := &roleCache{auth: a, loop: loop, identServerRuns: mayHaveIdentServer}
	r.mu.trusted = newBoundedMap[string, time.Time](maxAccounts)
	r.mu.accounts = newBoundedMap[accountKey, *Account](maxAccounts)
	r.mu.credentials = newBoundedMap[string, *credential](maxAccounts)
	return r
}

// startLookupTask starts the task that looks up roles, on the cache's event loop.
func (r *roleCache) startLookupTask() {
	r.auth.env.Background.Add(1)
	if !r.loop.Post(func() { r.loop.Start(r) }) { // Post fails if the event loop has stopped
		r.auth.env.Background.Done()
	}
}

// stopLookupTask interrupts the lookup task, which exits because the Authenticator's context has been
// canceled.
func (r *roleCache) stopLookupTask() {
	r.loop.Post(func() {
		if r.line != nil {
			r.line.Interrupt()
		}
		r.wakeLookupTask()
	})
}

// lookUpAccountAndCredential adds the client to the next batch of lookups and waits for the result. It returns the
// account and, if wantCredential is true, the role's password hash. If no server responds, it
// returns a placeholder account that forces a new server connection, and the cached hash marked as
// outdated (nil if none is cached). It fails only at shutdown or after a panic.
func (r *roleCache) lookUpAccountAndCredential(client *Client, key accountKey, wantCredential bool) (*Account, *credential, error) {
	batch := r.addToLookupBatch(key, wantCredential, client)
	deadline := time.Now().Add(2 * lookupTimeout)
	for !batch.done.Load() {
		switch cause := client.Task.Wait(deadline); {
		case cause&reactor.Closed != 0 || r.auth.env.Closing.Load():
			return nil, nil, clienterr.ErrShutdown
		case cause&reactor.Deadline != 0:
			return newAccountForFailedLookup(), r.cachedCredentialMarkedOutdated(key.user), nil
		}
	}
	if batch.panicked {
		return nil, nil, clienterr.ErrInternal
	}
	a, cred := batch.accounts[key], batch.credentials[key.user]
	if a == nil {
		a = newAccountForFailedLookup()
	}
	if cred == nil && wantCredential {
		cred = r.cachedCredentialMarkedOutdated(key.user)
	}
	return a, cred, nil
}

// addToLookupBatch adds the client to the next batch and returns that batch.
func (r *roleCache) addToLookupBatch(key accountKey, wantCredential bool, client *Client) *lookupBatch {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.mu.nextBatch == nil {
		r.mu.nextBatch = &lookupBatch{accounts: make(map[accountKey]*Account), credentials: make(map[string]*credential)}
		r.mu.task.WakeOn(client.Loop)
	}
	batch := r.mu.nextBatch
	batch.accounts[key] = nil
	if wantCredential {
		batch.credentials[key.user] = nil
	}
	batch.waiting = append(batch.waiting, client.Task.Waker())
	return batch
}

// hasCredential reports whether a credential is cached for the role, which means that one of its
// clients has had to authenticate with a password.
func (r *roleCache) hasCredential(user string) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.mu.credentials.get(user) != nil
}

// cachedCredentialMarkedOutdated returns a copy of the user's cached password hash, marked as outdated, or nil
// if none is cached.
func (r *roleCache) cachedCredentialMarkedOutdated(user string) *credential {
	r.mu.Lock()
	defer r.mu.Unlock()
	last := r.mu.credentials.get(user)
	if last == nil {
		return nil
	}
	cred := *last
	cred.outdated = true
	return &cred
}

// Run implements reactor.Runner. It runs one batch of role lookups after another until the proxy
// shuts down.
func (r *roleCache) Run(t *reactor.Task) {
	t.Resident()
	r.task = t
	r.mu.Lock()
	r.mu.task = t.Waker()
	r.mu.Unlock()
	for r.auth.ctx.Err() == nil {
		if r.line != nil && r.auth.env.Board.View().Rejects(r.address) {
			r.closeConn() // an open connection would delay the server's shutdown
		}
		if batch := r.takePendingLookupBatch(); batch != nil {
			r.runLookupBatch(batch)
		} else if t.Wait(time.Time{})&reactor.Closed != 0 {
			break
		}
	}
	r.closeConn()
	r.auth.env.Background.Done()
}

// Panicked is called by the event loop after the lookup task has panicked. It closes the task's
// server connection and restarts the task.
func (r *roleCache) Panicked(any) {
	line := r.line
	r.line, r.prepared = nil, false
	defer r.loop.Start(r)
	if line != nil {
		line.Close()
	}
}

// takePendingLookupBatch removes and returns the pending batch of lookups, or nil if there is none. Clients that
// arrive later start a new batch.
func (r *roleCache) takePendingLookupBatch() *lookupBatch {
	r.mu.Lock()
	defer r.mu.Unlock()
	batch := r.mu.nextBatch
	r.mu.nextBatch = nil
	return batch
}

// runLookupBatch runs the lookup and wakes the clients that wait for it.
func (r *roleCache) runLookupBatch(batch *lookupBatch) {
	r.auth.env.Lookups.Add(1)
	batch.panicked = true // stays true if queryBatch panics
	defer func() {
		batch.done.Store(true)
		for _, w := range batch.waiting {
			w.WakeOn(r.loop)
		}
	}()
	if err := r.queryBatch(batch); err != nil && r.auth.ctx.Err() == nil {
		r.auth.env.WarnRepeated("role lookup failed; each login needs a new server connection", "error", err)
	}
	batch.panicked = false
}

// queryBatch looks up all accounts and credentials of the batch in one round trip. If the server
// returns an error, it falls back to separate queries: a name may contain any bytes, and one bad
// name must not fail the other logins.
func (r *roleCache) queryBatch(batch *lookupBatch) error {
	keys, users := r.filterValidUTF8Names(batch)
	if len(users) > 0 && r.prepared {
		rows, err := r.query(buildAccountsSQL(keys) + r.buildCredentialsSQL(users))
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

// filterValidUTF8Names returns the batch's account keys and users that are valid UTF-8. Other names cannot be
// sent to the server; such a user gets an empty credential.
func (r *roleCache) filterValidUTF8Names(batch *lookupBatch) (keys []accountKey, users []string) {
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

// queryAccounts looks up the accounts with the given keys and stores the results in the map. If the
// combined query fails, it queries each key separately.
func (r *roleCache) queryAccounts(accounts map[accountKey]*Account, keys []accountKey) error {
	if len(keys) == 0 {
		return nil
	}
	rows, err := r.query(buildAccountsSQL(keys))
	if r.line != nil && err != nil && backend.ErrorOf(err).Code == sqlstate.InsufficientPrivilege { // the monitoring role has lost access to password hashes
		r.closeConn()
		rows, err = r.query(buildAccountsSQL(keys))
	}
	if r.line != nil && backend.Refused(err) && len(keys) > 1 {
		for _, key := range keys {
			if rows, err := r.query(buildAccountsSQL([]accountKey{key})); err == nil {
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

// buildAccountsSQL returns the query string that looks up the accounts for keys.
func buildAccountsSQL(keys []accountKey) string {
	var sql strings.Builder
	sql.WriteString(setCatalogPath)
	for i, key := range keys {
		sql.WriteString("EXECUTE account(" + strconv.Itoa(i+1) + ", " + quoteLiteral(key.user) + ", " + quoteLiteral(key.database) + ");")
	}
	return sql.String()
}

// query runs sql on the leader or, without one, on a usable follower. It connects first if
// necessary.
func (r *roleCache) query(sql string) ([][]string, error) {
	return r.withLookupConn(func() ([][]string, error) { return r.queryOpenConn(sql) })
}

// queryOpenConn runs sql on the lookup connection. The caller must have opened the connection and
// set r.deadline.
func (r *roleCache) queryOpenConn(sql string) ([][]string, error) {
	if err := r.auth.ctx.Err(); err != nil {
		return nil, err
	}
	return r.line.AskUntil(r.deadline, sql)
}

// withLookupConn opens the lookup connection to the leader or a usable follower if necessary, and then
// calls the run function. If an existing connection turns out to be broken, it tries once more with
// a new connection.
func (r *roleCache) withLookupConn(run func() ([][]string, error)) ([][]string, error) {
	for {
		v := r.auth.env.Board.View()
		node := PickLeaderOrFollower(v)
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

// reconnect reopens the lookup connection with the reloaded configuration. It keeps the old
// connection if the new login fails, because the monitoring role's password may have changed on the
// server but not yet in the configuration.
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

// monitorLogin returns the monitoring role's login settings for the proxy's own queries about roles
// on the given node.
func (a *Authenticator) monitorLogin(node int) backend.Login {
	user, password, database := a.env.Watcher.Login()
	return backend.Login{
		User: user, Password: password, Database: database, Params: lookupParams(a.config.Load().Auth.Lookup),
		TLS: a.config.Load().ServerTLS, Verify: a.env.Watcher.Verifier(node),
	}
}

// dial opens the lookup connection and prepares the account query, unless a connection is open. If
// a server refused the monitoring role's login less than redialDelay ago, it returns that error
// without connecting.
func (r *roleCache) dial(node int, address string) (err error) {
	if r.line != nil {
		return nil
	}
	if r.lastRefusal != nil && time.Since(r.refusedAt) < redialDelay {
		return r.lastRefusal
	}
	ctx, cancel := context.WithDeadline(r.auth.ctx, r.deadline)
	defer cancel()
	ctx, stop := r.auth.env.Watcher.WhileReachable(ctx, node)
	defer stop()
	login := r.auth.monitorLogin(node)
	var line *backend.Line
	r.task.Offload(func() { line, err = backend.OpenInternal(ctx, address, login) })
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
	_, err = r.queryOpenConn(setCatalogPath + buildPrepareAccountSQL(rows[0][0] == "t", rows[0][1] == "t" && r.config.Auth.Lookup != "off"))
	return err
}

func (r *roleCache) closeConn() {
	if r.line != nil {
		r.line.Close()
		r.line, r.prepared = nil, false
	}
}

// storeAccounts fills the accounts map from the rows that a server returned for the given keys. A
// cached Account is kept if nothing about it has changed, and replaced otherwise.
func (r *roleCache) storeAccounts(accounts map[accountKey]*Account, keys []accountKey, rows [][]string) {
	now := topology.Now()
	for _, key := range keys {
		accounts[key] = &Account{ChangedAt: now} // this placeholder remains if the role or database does not exist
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
		a := r.mu.accounts.get(key)
		// Keep the cached configuration version if the leader has not reloaded its configuration
		// files, or if the row came from a follower, whose files are ignored.
		if a != nil && (version.startedAt == "" || !a.configVersion.differsFrom(version)) {
			version = a.configVersion
		}
		digest := sha256.Sum256([]byte(state))
		if a == nil || a.catalogState != digest || a.configVersion != version || a.MayLogIn != mayLogIn || a.HasLoginTriggers != triggers {
			a = &Account{
				catalogState: digest, configVersion: version, ChangedAt: now, Altered: a != nil && a.catalogState != digest,
				MayLogIn: mayLogIn, HasLoginTriggers: triggers, HasDateStyle: strings.Contains(strings.ToLower(state), "datestyle="),
			}
			if max(len(key.user), len(key.database)) <= maxCachedNameBytes {
				r.mu.accounts.set(key, a)
			}
		}
		a.setPasswordDigest(row[6])
		accounts[key] = a
	}
}

// quoteLiteral returns text as an SQL string literal. It requires standard_conforming_strings.
func quoteLiteral(text string) string { return "'" + strings.ReplaceAll(text, "'", "''") + "'" }

var errNoNode = &wire.Error{Code: sqlstate.CannotConnectNow, Message: "no node is usable"}

// PickLeaderOrFollower returns the node that logins use: the leader, or else a usable follower, or else
// a lagging follower whose known lag is within the limits. Clients that accept stale reads
// can therefore log in however long the leader is unreachable. Without any of these it returns
// placement.NoNode.
func PickLeaderOrFollower(v *topology.View) int {
	if v.Leader != topology.NoLeader {
		return v.Leader
	}
	if node := placement.Pick(v, placement.Ask{Stay: placement.NoNode}).Node; node != placement.NoNode {
		return node
	}
	for i := range v.Nodes {
		if n := &v.Nodes[i]; n.State == topology.Lagging && n.LagAssumed && n.Drained == 0 {
			return i
		}
	}
	return placement.NoNode
}
