package election

import (
	"context"
	"fmt"
	"log/slog"
	"time"
)

// statusLogger decides what to log about an expired write lease and about the problems in
// State.Trouble. A problem that ends within minDuration (one lease duration) is not logged, because
// it did not interrupt writes.
type statusLogger struct {
	minDuration    time.Duration
	trouble        string    // the problem reported by the latest State
	since          time.Time // when the current problem first appeared
	loggedTrouble  string    // the problem last logged; "" if none was, or if its end has been logged
	lastLeaseEpoch uint64    // epoch of the last valid lease
	leaseExpired   bool      // the expiry was logged, and there is no new lease yet
}

// logLine is a message to log, with an optional reason.
type logLine struct {
	level slog.Level
	text  string
	why   string
}

// collectLinesToLog returns the lines to log for the state s, and records them as logged.
func (w *statusLogger) collectLinesToLog(s *State, now time.Time) (lines []logLine) {
	if s.Trouble != w.trouble {
		w.trouble, w.since = s.Trouble, now
	}
	holds := now.Before(s.Lease.Until)
	switch {
	case holds && w.leaseExpired:
		w.leaseExpired = false
		lines = append(lines, logLine{slog.LevelInfo, "write lease reacquired; this proxy can write again", ""})
	case !holds && !w.leaseExpired && w.lastLeaseEpoch != 0 && w.lastLeaseEpoch == s.Decree.Epoch && s.Decree.Leader != "":
		w.leaseExpired = true
		why := s.Trouble
		if why == "" {
			why = fmt.Sprintf("the coordinator %s is not responding", s.Coordinator)
		}
		lines = append(lines, logLine{slog.LevelWarn, "write lease expired; this proxy cannot write", why})
		w.loggedTrouble = s.Trouble
	}
	if holds {
		w.lastLeaseEpoch = s.Lease.Epoch
	}
	switch {
	case s.Trouble == w.loggedTrouble:
	case s.Trouble == "":
		w.loggedTrouble = ""
		lines = append(lines, logLine{slog.LevelInfo, "proxy cluster problem resolved", ""})
	case now.Sub(w.since) >= w.minDuration:
		w.loggedTrouble = s.Trouble
		lines = append(lines, logLine{slog.LevelWarn, "proxy cluster problem", s.Trouble})
	}
	return lines
}

// logStatusChanges logs when the write lease expires or is reacquired, and when a cluster problem
// begins or ends. It logs nothing once this process has given up its lease, at a shutdown or after
// a take-over.
func (n *Node) logStatusChanges(w *statusLogger) {
	for _, l := range w.collectLinesToLog(n.State(), time.Now()) {
		n.mu.Lock()
		released := n.mu.released
		n.mu.Unlock()
		if released {
			return
		}
		if l.why == "" {
			n.options.Log.Log(context.Background(), l.level, l.text)
		} else {
			n.options.Log.Log(context.Background(), l.level, l.text, "why", l.why)
		}
	}
}
