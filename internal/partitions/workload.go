package main

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5/pgconn"
)

// How long clients wait for a response. Like most drivers, they then send a cancel request and
// close the connection.
const (
	sessionTimeout    = 30 * time.Second
	newSessionTimeout = 12 * time.Second
)

// history records the operations of all clients, in the order in which they ended.
type history struct {
	mu  sync.Mutex
	ops []op
}

func (h *history) add(o op) {
	h.mu.Lock()
	defer h.mu.Unlock()
	o.ended = time.Now()
	h.ops = append(h.ops, o)
}

// snapshot returns the operations so far. The caller must not change them.
func (h *history) snapshot() []op {
	h.mu.Lock()
	defer h.mu.Unlock()
	return slices.Clip(h.ops)
}

// succeededSince reports whether an operation that began after the given time has succeeded.
func (h *history) succeededSince(since time.Time, host int, kind opKind) bool {
	for _, o := range slices.Backward(h.snapshot()) {
		if o.ended.Before(since) {
			break
		}
		if o.kind == kind && o.host == host && o.outcome == succeeded && o.began.After(since) {
			return true
		}
	}
	return false
}

func (h *history) format() string {
	var text strings.Builder
	for _, o := range h.snapshot() {
		fmt.Fprintln(&text, o)
	}
	return text.String()
}

// row identifies a row of the table writes.
type row struct {
	who   string
	n     int
	token string // the writer's token after the write
}

func (r row) String() string { return fmt.Sprintf("%s/%d", r.who, r.n) }

// workload is the set of clients. Each kind of operation has one client on each host's proxy or
// server.
type workload struct {
	lab     *lab
	ctx     context.Context
	cancel  context.CancelFunc
	clients sync.WaitGroup
	// latest has the last acknowledged row of each host's writer, and at index 0 of any writer.
	latest [4]atomic.Pointer[row]
}

func (l *lab) startWorkload() {
	w := &workload{lab: l}
	w.ctx, w.cancel = context.WithCancel(context.Background())
	l.workload = w
	for _, h := range l.hosts {
		w.startSessionWriter(h)
		w.startNewSessionWriter(h)
		w.startMonotonicReader(h)
		if l.System != systemPatroni { // HAProxy has no consistency levels and no tokens
			w.startStrongReader(h)
			w.startTokenReader(h)
		}
		if !l.scene.noDirectClients {
			w.startDirectWriters(h)
		}
	}
}

func (w *workload) stop() {
	w.cancel()
	w.clients.Wait()
}

// startClient repeats f until the workload stops. Clients begin at random offsets.
func (w *workload) startClient(pause time.Duration, f func()) {
	w.clients.Go(func() {
		time.Sleep(rand.N(pause))
		repeat(w.ctx, pause, f)
	})
}

// perform runs the statements of an operation and records it. If they succeed, it calls decode with
// the row that they return.
func (w *workload) perform(o op, s *session, sql string, decode func(*op, []string)) op {
	o.began = time.Now()
	rows, err := s.query(w.ctx, sql)
	o.connection = s.connects
	o.outcome = outcomeOf(err)
	switch {
	case err != nil:
		o.detail = strings.Join(strings.Fields(err.Error()), " ")
	case len(rows) != 1:
		w.lab.failf("%d rows instead of one from: %s", len(rows), sql)
		o.outcome = noResponse
	default:
		decode(&o, rows[0])
	}
	w.lab.history.add(o)
	return o
}

func outcomeOf(err error) string {
	if pgErr, ok := errors.AsType[*pgconn.PgError](err); ok {
		return pgErr.Code
	}
	switch {
	case err == nil:
		return succeeded
	case errors.Is(err, context.DeadlineExceeded):
		return timedOut
	}
	return noResponse
}

func decodeTimeline(o *op, values []string) { o.timeline = parseTimeline(values[0]) }

func decodeValue(o *op, values []string) {
	o.value, _ = strconv.Atoi(values[0]) // the queries return an integer
}

func tokenComment(token string) string {
	if token == "" {
		return ""
	}
	return "/* lsnproxy: token=" + token + " */ "
}

func (w *workload) insert(kind opKind, h *host, s *session, r row) op {
	sql := fmt.Sprintf("%sINSERT INTO writes VALUES ('%s', %d) RETURNING %s", tokenComment(r.token), r.who, r.n, timelineSQL)
	return w.perform(op{kind: kind, host: h.id, row: r.String()}, s, sql, decodeTimeline)
}

func (w *workload) find(kind opKind, h *host, s *session, r row, comment string) op {
	sql := fmt.Sprintf("%sSELECT count(*) FROM writes WHERE who = '%s' AND n = %d", comment, r.who, r.n)
	return w.perform(op{kind: kind, host: h.id, row: r.String()}, s, sql, decodeValue)
}

func sessionWriterName(h *host) string { return fmt.Sprint("session", h.id) }

// startSessionWriter inserts rows and reads each back. After a reconnection it presents its token,
// until the proxy has accepted it or reported the loss of the write.
func (w *workload) startSessionWriter(h *host) {
	s := h.proxySession(sessionTimeout)
	n, token, tokenKnownTo := 0, "", 0
	w.startClient(100*time.Millisecond, func() {
		n++
		r := row{who: sessionWriterName(h), n: n}
		if !s.connected() || s.connects != tokenKnownTo {
			r.token = token
		}
		o := w.insert(sessionWrite, h, s, r)
		if o.outcome == succeeded {
			token, tokenKnownTo = s.conn.ParameterStatus("lsnproxy.token"), s.connects
			r.token = token
			w.latest[h.id].Store(&r)
			w.latest[0].Store(&r)
			o = w.find(ownRead, h, s, r, "")
		}
		if o.reportsLoss() {
			token = ""
		}
	})
}

// startNewSessionWriter inserts each row on a new connection, without waiting for earlier ones.
func (w *workload) startNewSessionWriter(h *host) {
	n := 0
	w.startClient(500*time.Millisecond, func() {
		n++
		r := row{who: fmt.Sprint("new", h.id), n: n}
		w.clients.Go(func() {
			s := h.proxySession(newSessionTimeout)
			defer s.close()
			w.insert(newSessionWrite, h, s, r)
		})
	})
}

func (w *workload) startMonotonicReader(h *host) {
	s := h.proxySession(sessionTimeout)
	sql := fmt.Sprintf("SELECT coalesce(max(n), 0) FROM writes WHERE who = '%s'", sessionWriterName(h))
	w.startClient(200*time.Millisecond, func() { w.perform(op{kind: monotonicRead, host: h.id}, s, sql, decodeValue) })
}

func (w *workload) startStrongReader(h *host) {
	s := h.proxySession(sessionTimeout)
	s.conninfo += " options='-c lsnproxy.consistency=strong'"
	w.startClient(200*time.Millisecond, func() {
		if r := w.latest[0].Load(); r != nil {
			w.find(strongRead, h, s, *r, "")
		}
	})
}

// startTokenReader reads at the level session, where only the token makes another session's write
// visible.
func (w *workload) startTokenReader(h *host) {
	s := h.proxySession(sessionTimeout)
	s.conninfo += " options='-c lsnproxy.consistency=session'"
	others := h.others()
	w.startClient(200*time.Millisecond, func() {
		if r := w.latest[others[rand.N(2)].id].Load(); r != nil && r.token != "" {
			w.find(tokenRead, h, s, *r, tokenComment(r.token))
		}
	})
}

// startDirectWriters keeps trying to write to the host's server, whatever its role, in a way that
// neither default_transaction_read_only nor a missing synchronous standby prevents. The old
// connection outwaits any suspension of the server, to see a commit that completes after it.
func (w *workload) startDirectWriters(h *host) {
	const sql = "BEGIN READ WRITE; SET synchronous_commit = local; INSERT INTO scratch VALUES ('direct') RETURNING " + timelineSQL + "; COMMIT"
	decode := func(o *op, values []string) {
		if !h.isRival.Load() { // its timeline replaces no other
			decodeTimeline(o, values)
		}
	}
	write := func(s *session) {
		if h.directPaused.Load() {
			return
		}
		if w.perform(op{kind: directWrite, host: h.id}, s, sql, decode).outcome != succeeded && s.connected() && s.conn.TxStatus() != 'I' {
			_, _ = s.query(w.ctx, "ROLLBACK") // if this fails, the next write does too
		}
	}
	old := h.serverSession("direct", time.Hour)
	w.startClient(50*time.Millisecond, func() { write(old) })
	w.startClient(time.Second, func() {
		s := h.serverSession("direct", 3*time.Second)
		defer s.close()
		write(s)
	})
}
