package session

import (
	"log/slog"
	"strings"
	"sync"
	"time"

	"github.com/lsnproxy/lsnproxy/internal/sqlstate"
	"github.com/lsnproxy/lsnproxy/wire"
)

// Logging is what the log says of clients.
type Logging struct {
	Connections    bool // who has logged in
	Disconnections bool // who leaves, and why
	Errors         bool // that clients get errors for want of a server, or of room
	Stats          bool // each minute, what was done in it
}

// logStats tells what was done in a while, in all databases together.
func (s *Server) logStats(traffic []Traffic, interval time.Duration) {
	var t Traffic
	for i := range traffic {
		t.add(&traffic[i])
	}
	mean := func(total time.Duration, count uint64) time.Duration {
		return (total / time.Duration(max(count, 1))).Round(time.Microsecond)
	}
	s.log.Info("stats", "seconds", int(interval.Seconds()), "clients", s.numClients.Load(), "transactions", t.Transactions, "queries", t.Queries,
		"on_followers", t.OnFollowers.Count(), "received_bytes", t.Received, "sent_bytes", t.Sent,
		"mean_transaction", mean(t.InTransactions, t.Transactions), "mean_query", mean(t.InQueries, t.Queries), "mean_wait", mean(t.Waited, t.Lent))
}

// logConnect tells of a client that is about to be greeted.
func (s *session) logConnect() {
	s.loggedIn = true
	if !s.srv.options().Logging.Connections {
		return
	}
	name := ""
	if s.settings != nil { // else it has none to be changed
		name = s.settings.Of("application_name")
	}
	s.srv.log.Info("client connected", "client", s.clientAddrForLog(), "user", s.connSpec.clientName(), "database", s.connSpec.login.Database,
		"application_name", name, "tls", s.client.TLS() != nil)
}

// logDisconnect tells of a client that was greeted and leaves, or has to.
func (s *session) logDisconnect(clientErr *wire.Error) {
	if !s.loggedIn || !s.srv.options().Logging.Disconnections {
		return
	}
	reason := "the client has closed the connection"
	if clientErr != nil {
		reason = clientErr.Message
	}
	s.srv.log.Info("client disconnected", "client", s.clientAddrForLog(), "user", s.connSpec.clientName(), "database", s.connSpec.login.Database,
		"after", time.Since(s.connectedAt).Round(time.Millisecond), "why", reason)
}

// clientAddrForLog is the client's address in the log.
func (s *session) clientAddrForLog() string {
	if a := s.client.RemoteAddr().String(); a != "" {
		return a
	}
	return "[local]"
}

// logClientError tells the operator of an error that a client gets for want of what an operator can
// give: a server, or room.
func (s *session) logClientError(e *wire.Error) {
	if s.srv.options().Logging.Errors && (strings.HasPrefix(e.Code, "53") || e.Code == sqlstate.CannotConnectNow || e.Code == sqlstate.InvalidCatalogName) {
		s.srv.logLimiter.warn(s.srv.log, time.Now(), "client refused: "+e.Message, "sqlstate", e.Code, "client", s.clientAddrForLog(),
			"user", s.connSpec.clientName(), "database", s.connSpec.login.Database, "detail", strings.ReplaceAll(e.Detail, "\n", "; "))
	}
}

// logLimiter are lines that an outage would have the log repeat by the thousand. The first is told
// at once; then how many more there were, each minute, and that there are no more.
type logLimiter struct {
	mu    sync.Mutex
	lines map[string]*limitedLine
}

type limitedLine struct {
	loggedAt   time.Time // when it, or its number, was told last
	suppressed int
}

// logSummaryInterval is how long lines are counted before their number is told.
const logSummaryInterval = time.Minute

// warn tells a line unless it is one that was told of late. Messages that differ only in what
// they quote are the same.
func (r *logLimiter) warn(log *slog.Logger, now time.Time, message string, args ...any) {
	key, _, _ := strings.Cut(message, `"`)
	r.mu.Lock()
	if line := r.lines[key]; line != nil {
		line.suppressed++
		r.mu.Unlock()
		return
	}
	if r.lines == nil {
		r.lines = make(map[string]*limitedLine)
	}
	r.lines[key] = &limitedLine{loggedAt: now}
	r.mu.Unlock()
	log.Warn(message, args...)
}

// logSummaries tells what has come of the lines that were told a minute ago.
func (r *logLimiter) logSummaries(log *slog.Logger, now time.Time) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for key, line := range r.lines {
		if now.Sub(line.loggedAt) < logSummaryInterval {
			continue
		}
		if line.suppressed == 0 {
			delete(r.lines, key)
			log.Info("no more of it for a minute: " + strings.TrimRight(key, " "))
			continue
		}
		log.Warn("again: "+strings.TrimRight(key, " "), "times", line.suppressed)
		line.loggedAt, line.suppressed = now, 0
	}
}
