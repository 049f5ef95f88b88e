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

// noteStats tells what was done in a while, in all databases together.
func (s *Server) noteStats(done []Traffic, in time.Duration) {
	var t Traffic
	for i := range done {
		t.add(&done[i])
	}
	mean := func(all time.Duration, of uint64) time.Duration {
		return (all / time.Duration(max(of, 1))).Round(time.Microsecond)
	}
	s.log.Info("stats", "seconds", int(in.Seconds()), "clients", s.count.Load(), "transactions", t.Transactions, "queries", t.Queries,
		"on_followers", t.OnFollowers.Count(), "received_bytes", t.Received, "sent_bytes", t.Sent,
		"mean_transaction", mean(t.InTransactions, t.Transactions), "mean_query", mean(t.InQueries, t.Queries), "mean_wait", mean(t.Waited, t.Lent))
}

// noteConnected tells of a client that is about to be greeted.
func (s *session) noteConnected() {
	s.greeted = true
	if !s.srv.options().Logging.Connections {
		return
	}
	name := ""
	if s.settings != nil { // else it has none to be changed
		name = s.settings.Of("application_name")
	}
	s.srv.log.Info("client connected", "client", s.from(), "user", s.access.clientName(), "database", s.access.login.Database,
		"application_name", name, "tls", s.client.TLS() != nil)
}

// noteEnd tells of a client that was greeted and leaves, or has to.
func (s *session) noteEnd(told *wire.Error) {
	if !s.greeted || !s.srv.options().Logging.Disconnections {
		return
	}
	why := "the client has closed the connection"
	if told != nil {
		why = told.Message
	}
	s.srv.log.Info("client disconnected", "client", s.from(), "user", s.access.clientName(), "database", s.access.login.Database,
		"after", time.Since(s.begun).Round(time.Millisecond), "why", why)
}

// from is the client's address in the log.
func (s *session) from() string {
	if a := s.client.RemoteAddr().String(); a != "" {
		return a
	}
	return "[local]"
}

// complain tells the operator of an error that a client gets for want of what an operator can
// give: a server, or room.
func (s *session) complain(e *wire.Error) {
	if s.srv.options().Logging.Errors && (strings.HasPrefix(e.Code, "53") || e.Code == sqlstate.CannotConnectNow || e.Code == sqlstate.InvalidCatalogName) {
		s.srv.repeated.note(s.srv.log, time.Now(), "client refused: "+e.Message, "sqlstate", e.Code, "client", s.from(),
			"user", s.access.clientName(), "database", s.access.login.Database, "detail", strings.ReplaceAll(e.Detail, "\n", "; "))
	}
}

// repeated are lines that an outage would have the log repeat by the thousand. The first is told
// at once; then how many more there were, each minute, and that there are no more.
type repeated struct {
	mu sync.Mutex
	by map[string]*repeatedLine
}

type repeatedLine struct {
	since time.Time // when it, or its number, was told last
	more  int
}

// repeatedFor is how long lines are counted before their number is told.
const repeatedFor = time.Minute

// note tells a line unless it is one that was told of late. Messages that differ only in what
// they quote are the same.
func (r *repeated) note(log *slog.Logger, now time.Time, message string, args ...any) {
	key, _, _ := strings.Cut(message, `"`)
	r.mu.Lock()
	if line := r.by[key]; line != nil {
		line.more++
		r.mu.Unlock()
		return
	}
	if r.by == nil {
		r.by = make(map[string]*repeatedLine)
	}
	r.by[key] = &repeatedLine{since: now}
	r.mu.Unlock()
	log.Warn(message, args...)
}

// tell tells what has come of the lines that were told a minute ago.
func (r *repeated) tell(log *slog.Logger, now time.Time) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for key, line := range r.by {
		if now.Sub(line.since) < repeatedFor {
			continue
		}
		if line.more == 0 {
			delete(r.by, key)
			log.Info("no more of it for a minute: " + strings.TrimRight(key, " "))
			continue
		}
		log.Warn("again: "+strings.TrimRight(key, " "), "times", line.more)
		line.since, line.more = now, 0
	}
}
