package session

import (
	"sync/atomic"

	"github.com/lsnproxy/lsnproxy/internal/panics"
	"github.com/lsnproxy/lsnproxy/internal/stats"
)

// serverStats holds the statistics that all event loops share.
type serverStats struct {
	counters   stats.Counters
	lastMinute atomic.Pointer[[]Traffic] // traffic of the last complete minute
}

// Counters calls report with the metric name, help text and value of each counter.
func (s *Server) Counters(report func(name, help string, value uint64)) {
	s.counters.Report(report)
	report("recovered_panics_total", "Internal errors (panics) that any part of the process recovered from. Each is a bug and is logged with its stack trace.", panics.Count())
}
