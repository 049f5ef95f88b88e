package session

import (
	"strings"
	"time"

	"github.com/lsnproxy/lsnproxy/internal/sqlstate"
	"github.com/lsnproxy/lsnproxy/wire"
)

// Logging selects which client events are logged.
type Logging struct {
	Connections    bool // log each login
	Disconnections bool // log each disconnection and its reason
	Errors         bool // log client errors caused by an unavailable server or database, or by a limit
	Stats          bool // log traffic statistics every minute

	SlowQueries time.Duration // log the statements of each request that takes at least this long; 0: none
}

// logStats logs the traffic of one interval, summed over all databases.
func (s *Server) logStats(traffic []Traffic, interval time.Duration) {
	var t Traffic
	for i := range traffic {
		t.Add(&traffic[i])
	}
	mean := func(total time.Duration, count uint64) time.Duration {
		return (total / time.Duration(max(count, 1))).Round(time.Microsecond)
	}
	s.log.Info("stats", "seconds", int(interval.Seconds()), "clients", s.numClients.Load(), "transactions", t.Transactions, "queries", t.Queries,
		"on_followers", t.OnFollowers.Count(), "received_bytes", t.Received, "sent_bytes", t.Sent,
		"mean_transaction", mean(t.InTransactions, t.Transactions), "mean_query", mean(t.InQueries, t.Queries), "mean_wait", mean(t.Waited, t.Lent))
}

// logConnect marks the session as logged in. It also logs the connection if Logging.Connections is
// set.
func (s *session) logConnect() {
	s.loggedIn = true
	if !s.srv.options().Logging.Connections {
		return
	}
	name := ""
	if s.settings.Current != nil { // console and replication sessions have no settings
		name = s.settings.Current.Of("application_name")
	}
	s.srv.log.Info("client connected", "client", s.clientAddrForLog(), "user", s.source.Spec.ClientName(), "database", s.source.Spec.Login.Database,
		"application_name", name, "tls", s.client.TLS() != nil)
}

// logDisconnect logs the end of a logged-in session if Logging.Disconnections is set.
func (s *session) logDisconnect(clientErr *wire.Error) {
	if !s.loggedIn || !s.srv.options().Logging.Disconnections {
		return
	}
	reason := "client closed the connection"
	if clientErr != nil {
		reason = clientErr.Message
	}
	s.srv.log.Info("client disconnected", "client", s.clientAddrForLog(), "user", s.source.Spec.ClientName(), "database", s.source.Spec.Login.Database,
		"after", time.Since(s.connectedAt).Round(time.Millisecond), "why", reason)
}

// clientAddrForLog returns the client's address, or "[local]" for a Unix socket.
func (s *session) clientAddrForLog() string {
	if a := s.client.RemoteAddr().String(); a != "" {
		return a
	}
	return "[local]"
}

// logClientError logs a client error that an operator can act on: no server is available, a limit
// is reached, or the database does not exist.
func (s *session) logClientError(e *wire.Error) {
	if s.srv.options().Logging.Errors && (strings.HasPrefix(e.Code, "53") || e.Code == sqlstate.CannotConnectNow || e.Code == sqlstate.InvalidCatalogName) {
		s.srv.logLimiter.Warn(s.srv.log, time.Now(), "client refused: "+e.Message, "sqlstate", e.Code, "client", s.clientAddrForLog(),
			"user", s.source.Spec.ClientName(), "database", s.source.Spec.Login.Database, "detail", strings.ReplaceAll(e.Detail, "\n", "; "))
	}
}
