package election

import (
	"context"
	"fmt"
	"log/slog"
	"time"
)

// statusLogger tells the log what people must hear of: that this proxy may not write, and why
// there is no coordinator. What is over within one lease was none: writing went on.
type statusLogger struct {
	minDuration    time.Duration
	trouble        string    // of the latest state
	since          time.Time // when it came up
	loggedTrouble  string    // of it; "": nothing, or that it is over
	lastLeaseEpoch uint64    // the epoch of the lease that was held last
	leaseExpired   bool      // it ran out, and there is no other
}

// logLine is one for the log.
type logLine struct {
	level slog.Level
	text  string
	why   string
}

// linesFor compares a state with what was told.
func (w *statusLogger) linesFor(s *State, now time.Time) (lines []logLine) {
	if s.Trouble != w.trouble {
		w.trouble, w.since = s.Trouble, now
	}
	holds := now.Before(s.Lease.Until)
	switch {
	case holds && w.leaseExpired:
		w.leaseExpired = false
		lines = append(lines, logLine{slog.LevelInfo, "the write lease is back: this proxy may write", ""})
	case !holds && !w.leaseExpired && w.lastLeaseEpoch != 0 && w.lastLeaseEpoch == s.Decree.Epoch && s.Decree.Leader != "":
		w.leaseExpired = true
		why := s.Trouble
		if why == "" {
			why = fmt.Sprintf("the coordinator %s does not answer", s.Coordinator)
		}
		lines = append(lines, logLine{slog.LevelWarn, "the write lease has run out: this proxy may not write", why})
		w.loggedTrouble = s.Trouble
	}
	if holds {
		w.lastLeaseEpoch = s.Lease.Epoch
	}
	switch {
	case s.Trouble == w.loggedTrouble:
	case s.Trouble == "":
		w.loggedTrouble = ""
		lines = append(lines, logLine{slog.LevelInfo, "the trouble among the proxies is over", ""})
	case now.Sub(w.since) >= w.minDuration:
		w.loggedTrouble = s.Trouble
		lines = append(lines, logLine{slog.LevelWarn, "trouble among the proxies", s.Trouble})
	}
	return lines
}

// logStatusChanges logs what is new, but for what comes of a stop.
func (n *Node) logStatusChanges(w *statusLogger) {
	for _, l := range w.linesFor(n.State(), time.Now()) {
		n.mu.Lock()
		closing := n.mu.closing
		n.mu.Unlock()
		if closing {
			return
		}
		if l.why == "" {
			n.options.Log.Log(context.Background(), l.level, l.text)
		} else {
			n.options.Log.Log(context.Background(), l.level, l.text, "why", l.why)
		}
	}
}
