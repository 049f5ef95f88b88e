package history

import (
	"context"
	"errors"
	"fmt"
	"hash/crc32"
	"maps"
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5/pgconn"
)

// TableClient describes one client of RunTables.
type TableClient struct {
	Group    string            // results are reported per group
	Params   map[string]string // startup parameters
	ReadOnly bool
}

// TableOptions configure RunTables. The clients connect as postgres to the database
// postgres, which must not have the tables yet.
type TableOptions struct {
	Addresses []string      // addresses of the proxies
	Leader    func() string // returns the current leader's address, for writes that bypass the proxies
	Clients   []TableClient
	Seed      uint64   // 0: random
	Tables    []string // if set, the only tables that are used besides the constantly written one

	// These durations are extended on a machine that is too slow for minReadRate.
	Duration      time.Duration
	QuietInterval time.Duration // minimum time between writes to the rarely written tables
	DDLInterval   time.Duration // time between DDL or maintenance commands; 0 disables them

	// Enough, if set, reports whether a result has the cases that the test is about. Many depend on real
	// time, such as a read within ApplyDelay of a write, and are rare on a busy machine. Until it returns
	// true, the clients go on for another Duration without faults, at most maxExtensions times.
	Enough func(*TableResult) bool

	// Token names the setting with which a session moves to another proxy. If it is
	// empty, sessions do not move.
	Token string
	// NodeQuery is sent after some reads. Its result contains "follower:" if a
	// follower served the read.
	NodeQuery string
	// ApplyDelay is a lower bound on the followers' recovery_min_apply_delay.
	ApplyDelay time.Duration
	Bound      time.Duration // for SeesOldCommits

	// Ready runs after the tables are created.
	Ready func(context.Context) error
	// InjectFaults runs concurrently with the clients, and its context ends when they have
	// finished. The sleep function that it receives sleeps longer on a slow machine, in the same
	// way as Duration is extended.
	InjectFaults func(ctx context.Context, sleep func(time.Duration)) error
}

const maxExtensions = 4

// minReadRate is the number of reads per second below which a run slows down, so that
// it tests as much on a busy machine. It slows down by maxSlowdown at most.
const (
	minReadRate = 500
	maxSlowdown = 10
)

// tableRun is the state that the clients of RunTables share.
type tableRun struct {
	TableOptions
	began               time.Time
	queries             []tableQuery
	updates             []tableUpdate
	sessions, readCount atomic.Int64
	// when the next write to a rarely written table and the next DDL are due, as a time.Duration
	nextQuiet, nextDDL atomic.Int64
	ddlCount           atomic.Int64

	mu     sync.Mutex
	errors map[string]int
	sample map[string]string
}

// RunTables runs clients that write and read several tables, and checks what each
// read returned. One table is written constantly and the others rarely, so that a
// follower that lags is still current for most tables.
//
// Failed statements and lost connections are counted in the result. Writes that a
// failover loses are not required of any read.
func RunTables(ctx context.Context, o TableOptions) (*TableResult, error) {
	for o.Seed == 0 {
		o.Seed = rand.Uint64()
	}
	r := &tableRun{TableOptions: o, errors: map[string]int{}, sample: map[string]string{}}
	unused := func(table string) bool {
		return o.Tables != nil && table != tableHot && !slices.Contains(o.Tables, table)
	}
	r.queries = slices.DeleteFunc(slices.Clone(tableQueries), func(q tableQuery) bool { return slices.ContainsFunc(q.tables, unused) })
	r.updates = slices.DeleteFunc(slices.Clone(quietUpdates), func(u tableUpdate) bool { return unused(u.table) })
	if _, err := r.queryLeader(ctx, tablesSchema(len(o.Clients))); err != nil {
		return nil, fmt.Errorf("history: create tables: %w", err)
	}
	if o.Ready != nil {
		if err := o.Ready(ctx); err != nil {
			return nil, err
		}
	}
	r.began = time.Now()
	r.nextDDL.Store(int64(o.DDLInterval))

	var faults sync.WaitGroup
	var faultErr error
	faultCtx, stopFaults := context.WithCancel(ctx)
	if o.InjectFaults != nil {
		faults.Go(func() { faultErr = o.InjectFaults(faultCtx, func(d time.Duration) { r.sleep(faultCtx, d) }) })
	}
	workers := make([]*tableWorker, len(o.Clients))
	for i := range workers {
		workers[i] = &tableWorker{run: r, TableClient: o.Clients[i], id: i, rng: rand.New(rand.NewPCG(o.Seed, uint64(i)))}
	}
	runWorkers(ctx, workers)
	stopFaults()
	faults.Wait()
	if faultErr != nil {
		return nil, fmt.Errorf("history: inject faults: %w", faultErr)
	}
	for extensions := 0; ; extensions++ {
		result, err := r.checkWorkers(ctx, workers)
		if err != nil || o.Enough == nil || extensions == maxExtensions || o.Enough(result) {
			return result, err
		}
		r.Duration += o.Duration
		runWorkers(ctx, workers)
	}
}

// runWorkers runs the clients until the run's Duration is reached.
func runWorkers(ctx context.Context, workers []*tableWorker) {
	var clients sync.WaitGroup
	for _, w := range workers {
		clients.Go(func() { w.loop(ctx) })
	}
	clients.Wait()
}

// checkWorkers checks all that the clients have recorded so far.
func (r *tableRun) checkWorkers(ctx context.Context, workers []*tableWorker) (*TableResult, error) {
	var h tableHistory
	for _, w := range workers {
		h.writes, h.reads = append(h.writes, w.writes), append(h.reads, w.reads...)
	}
	if err := r.markDurable(ctx, h.writes); err != nil {
		return nil, fmt.Errorf("history: read the journal: %w", err)
	}
	result := h.check(r.ApplyDelay, r.Bound)
	result.Seed, result.Errors, result.ErrorExamples = r.Seed, r.errors, r.sample
	return result, nil
}

func (r *tableRun) now() time.Duration { return time.Since(r.began) }

// progress returns the run's own clock, against which Duration and the intervals are measured. It
// advances more slowly than real time while reads are slower than minReadRate.
func (r *tableRun) progress() time.Duration {
	now := r.now()
	return max(now/maxSlowdown, min(now, time.Duration(r.readCount.Load())*time.Second/minReadRate))
}

func (r *tableRun) sleep(ctx context.Context, d time.Duration) {
	for end := r.progress() + d; r.progress() < end && ctx.Err() == nil; {
		time.Sleep(10 * time.Millisecond)
	}
}

func (r *tableRun) connect(ctx context.Context, address string, params map[string]string) (*client, error) {
	return connect(ctx, Options{Params: params, Timeout: time.Minute}.withDefaults(), address)
}

func (r *tableRun) queryLeader(ctx context.Context, sql string) (result, error) {
	c, err := r.connect(ctx, r.Leader(), nil)
	if err != nil {
		return result{}, err
	}
	defer c.close()
	return c.execute(Query, statement{sql: sql})
}

// markDurable marks the writes that exist on the leader at the end of the run.
func (r *tableRun) markDurable(ctx context.Context, writes [][]*tableWrite) error {
	journal, err := r.queryLeader(ctx, "SELECT writer, seq FROM journal")
	if err != nil {
		return err
	}
	rows, err := parseIntegers(journal.rows)
	for _, row := range rows {
		writes[row[0]][row[1]-1].durable = true
	}
	return err
}

func (r *tableRun) countError(err error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	code := connErrorCode(err)
	if r.errors[code]++; r.sample[code] == "" {
		r.sample[code] = fmt.Sprintf("after %v: %v", r.now(), err)
	}
}

// claimOncePerInterval returns true for one caller per interval.
func (r *tableRun) claimOncePerInterval(next *atomic.Int64, interval time.Duration) bool {
	expected, now := next.Load(), r.progress()
	return interval > 0 && int64(now) >= expected && next.CompareAndSwap(expected, int64(now+interval))
}

// execute sends statements in one request and returns the last result.
func (c *client) execute(mode SendMode, statements ...statement) (result, error) {
	responses, err := c.roundTrip(request{mode: mode, statements: statements})
	switch {
	case err != nil:
		return result{}, err
	case responses[0].err != nil:
		return result{}, responses[0].err
	case len(responses[0].results) == 0:
		return result{}, errors.New("no result")
	}
	return responses[0].results[len(responses[0].results)-1], nil
}

func parseIntegers(rows [][]string) ([][]int64, error) {
	parsed := make([][]int64, len(rows))
	for i, row := range rows {
		parsed[i] = make([]int64, len(row))
		for j, text := range row {
			var err error
			if parsed[i][j], err = strconv.ParseInt(text, 10, 64); err != nil {
				return nil, err
			}
		}
	}
	return parsed, nil
}

// tableWorker runs one client. It starts a new session when it loses its connection.
type tableWorker struct {
	TableClient
	run *tableRun
	id  int
	rng *rand.Rand

	session       int
	proxy, direct *client // nil until needed

	writes []*tableWrite // write n has the sequence number n+1
	reads  []*tableRead
}

func (w *tableWorker) loop(ctx context.Context) {
	defer w.disconnect(&w.proxy)
	defer w.disconnect(&w.direct)
	for ctx.Err() == nil && w.run.progress() < w.run.Duration {
		if err := w.step(ctx); err != nil {
			w.run.countError(err)
			w.recoverFrom(err)
			time.Sleep(20 * time.Millisecond)
		}
		time.Sleep(time.Duration(w.rng.IntN(8000)) * time.Microsecond)
	}
}

func (w *tableWorker) disconnect(c **client) {
	if *c != nil {
		(*c).close()
		*c = nil
	}
}

// recoverFrom closes connections after an error. It keeps the proxy connection, and so the session,
// if a ROLLBACK succeeds on it.
func (w *tableWorker) recoverFrom(err error) {
	w.disconnect(&w.direct)
	if w.proxy == nil {
		return
	}
	if _, ok := errors.AsType[*pgconn.PgError](err); ok {
		if _, err := w.proxy.execute(Query, statement{sql: "ROLLBACK"}); err == nil {
			return
		}
	}
	w.disconnect(&w.proxy)
}

func (w *tableWorker) step(ctx context.Context) (err error) {
	r := w.run
	if w.proxy == nil {
		w.session = int(r.sessions.Add(1))
		w.proxy, err = r.connect(ctx, r.Addresses[w.session%len(r.Addresses)], w.Params)
		return err
	}
	switch n := w.rng.IntN(100); {
	case !w.ReadOnly && r.claimOncePerInterval(&r.nextDDL, r.DDLInterval):
		return w.runDDL(ctx)
	case !w.ReadOnly && n < 8 && r.claimOncePerInterval(&r.nextQuiet, r.QuietInterval):
		return w.writeAndRead(ctx, pick(w.rng, r.updates))
	case !w.ReadOnly && n < 20:
		return w.writeAndRead(ctx, hotUpdate)
	case n < 80:
		return w.read(pick(w.rng, w.run.queries), tableRead{start: r.now()})
	case n < 98 || r.Token == "":
		if err := w.beginAndRead(n%4 == 0); err != nil {
			return err
		}
		_, err = w.proxy.execute(Query, statement{sql: "COMMIT"})
		return err
	}
	return w.moveSession(ctx)
}

func pick[T any](rng *rand.Rand, from []T) T { return from[rng.IntN(len(from))] }

// moveSession continues the session on a new connection, with its token.
func (w *tableWorker) moveSession(ctx context.Context) error {
	shown, err := w.proxy.execute(Query, statement{sql: "SHOW " + w.run.Token})
	if err != nil {
		return err
	}
	params := map[string]string{w.run.Token: shown.rows[0][0]}
	maps.Copy(params, w.Params)
	w.disconnect(&w.proxy)
	w.proxy, err = w.run.connect(ctx, pick(w.rng, w.run.Addresses), params)
	return err
}

// send runs one statement in a random protocol.
func (w *tableWorker) send(c *client, sql string, args ...int64) (result, error) {
	name := fmt.Sprint("s", crc32.ChecksumIEEE([]byte(sql)))
	return c.execute(SendMode(w.rng.IntN(3)), statement{name: name, sql: sql, args: args})
}

// read runs a query and records the result. Any statements in the argument before are sent ahead of
// it, in the same simple query.
func (w *tableWorker) read(q tableQuery, read tableRead, before ...statement) (err error) {
	var res result
	if len(before) > 0 {
		res, err = w.proxy.execute(Query, append(before, statement{sql: q.sql})...)
	} else {
		res, err = w.send(w.proxy, q.sql)
	}
	if err != nil {
		return err
	}
	read.end, read.query = w.run.now(), q
	read.group, read.session, read.address = w.Group, w.session, w.proxy.address
	if read.rows, err = parseIntegers(res.rows); err != nil {
		return err
	}
	w.reads = append(w.reads, &read)
	w.run.readCount.Add(1)
	// Send NodeQuery after only half of the reads, because the extra round trip could hide a race.
	if w.run.NodeQuery != "" && w.rng.IntN(2) == 0 {
		if res, err = w.proxy.execute(Query, statement{sql: w.run.NodeQuery}); err == nil {
			read.node = res.rows[0][0]
		}
	}
	return err
}

// beginAndRead opens a transaction and reads in it.
func (w *tableWorker) beginAndRead(readOnly bool) error {
	begin := []statement{{sql: "BEGIN"}}
	if readOnly {
		begin[0].sql = "BEGIN READ ONLY"
	}
	read := tableRead{start: w.run.now(), begin: begin[0].sql}
	if w.rng.IntN(3) > 0 {
		if _, err := w.send(w.proxy, begin[0].sql); err != nil {
			return err
		}
		begin = nil
	}
	for range 1 + w.rng.IntN(3) {
		if !readOnly {
			read.start = w.run.now() // a read-only transaction is only as fresh as its BEGIN
		}
		if err := w.read(pick(w.rng, w.run.queries), read, begin...); err != nil {
			return err
		}
		begin = nil
	}
	return nil
}

// beginWrite records a new write and returns the connection for it.
func (w *tableWorker) beginWrite(ctx context.Context, table string, bypass bool) (*tableWrite, *client, error) {
	write := &tableWrite{writer: w.id, seq: int64(len(w.writes) + 1), tables: []string{table}, outcome: Unknown}
	c := w.proxy
	if bypass {
		if err := w.connectDirectly(ctx); err != nil {
			return nil, nil, err
		}
		c = w.direct
	} else {
		write.session, write.address = w.session, c.address
	}
	write.start = w.run.now()
	w.writes = append(w.writes, write)
	return write, c, nil
}

func (w *tableWorker) connectDirectly(ctx context.Context) (err error) {
	if w.direct == nil {
		w.direct, err = w.run.connect(ctx, w.run.Leader(), nil)
	}
	return err
}

// writeAndRead writes in a random style, and usually reads the table afterwards.
func (w *tableWorker) writeAndRead(ctx context.Context, u tableUpdate) error {
	bypass := w.rng.IntN(3) == 0
	write, c, err := w.beginWrite(ctx, u.table, bypass)
	if err != nil {
		return err
	}
	sqls := []string{"BEGIN", journalInsert, u.sql, "COMMIT"}
	outcome := Acked
	switch w.rng.IntN(10) {
	case 0:
		sqls[3], outcome = "ROLLBACK", Failed
	case 1:
		sqls, write.asynchronous = slices.Insert(sqls, 1, "SET LOCAL synchronous_commit = off"), true
	case 2:
		sqls = []string{"BEGIN", journalInsert, "SAVEPOINT a", u.sql, "SAVEPOINT b", updateTable(tableHot), updateTable(tableOther), "ROLLBACK TO b", "COMMIT"}
	case 3:
		sqls, write.tables = slices.Insert(sqls, 1, hotUpdate.sql), slices.Compact(append(write.tables, tableHot))
	case 4, 5:
		if !bypass {
			if err := w.beginAndRead(false); err != nil {
				return err
			}
			sqls = sqls[1:]
		}
	default:
		sqls = []string{"WITH j AS (" + journalInsert + ") " + u.sql}
	}
	for _, sql := range sqls {
		var args []int64
		if strings.Contains(sql, "$1") {
			args = []int64{int64(w.id), write.seq}
		}
		write.start = w.run.now() // the final value is the start time of the statement that commits
		if _, err := w.send(c, sql, args...); err != nil {
			return err
		}
	}
	write.end, write.outcome = w.run.now(), outcome
	if w.rng.IntN(4) == 0 {
		return nil
	}
	return w.readTable(u.table)
}

func (w *tableWorker) readTable(table string) error {
	for {
		if q := pick(w.rng, w.run.queries); slices.Contains(q.tables, table) {
			return w.read(q, tableRead{start: w.run.now()})
		}
	}
}

// runDDL runs the next of ddlUpdates and maintenanceCommands, which take turns.
func (w *tableWorker) runDDL(ctx context.Context) error {
	n := (w.run.Seed + uint64(w.run.ddlCount.Add(1))) % uint64(len(ddlUpdates)+len(maintenanceCommands))
	if n >= uint64(len(ddlUpdates)) {
		if err := w.connectDirectly(ctx); err != nil {
			return err
		}
		_, err := w.direct.execute(Query, statement{sql: maintenanceCommands[n-uint64(len(ddlUpdates))]})
		return err
	}
	u := ddlUpdates[n]
	// Bypass the proxy for a temporary table, which would pin the session to the leader.
	write, c, err := w.beginWrite(ctx, u.table, strings.Contains(u.sql, "TEMP") || w.rng.IntN(2) == 0)
	if err != nil {
		return err
	}
	if _, err := c.execute(Query, statement{sql: u.sql + ";" + journalInsert, args: []int64{int64(w.id), write.seq}}); err != nil {
		return err
	}
	write.end, write.outcome = w.run.now(), Acked
	return w.readTable(u.table)
}
