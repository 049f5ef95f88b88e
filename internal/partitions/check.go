package main

import (
	"fmt"
	"slices"
	"time"

	"github.com/lsnproxy/lsnproxy/internal/sqlstate"
)

// opKind says which client performed an operation.
type opKind string

const (
	sessionWrite    opKind = "write on an old connection"
	newSessionWrite opKind = "write on a new connection"
	directWrite     opKind = "direct write"      // on the server's own host, without a proxy
	ownRead         opKind = "read of own write" // by the session of sessionWrite
	monotonicRead   opKind = "monotonic read"    // of a number that only grows
	strongRead      opKind = "strong read"       // of the last row acknowledged at any proxy
	tokenRead       opKind = "read with a token" // of a row acknowledged at another proxy
	readinessProbe  opKind = "GET /readyz?write"
)

// The outcomes of an operation, other than a SQLSTATE.
const (
	succeeded  = "ok"
	timedOut   = "timeout"
	noResponse = "failed"
)

// greenWhileBlockedLimit is how long a proxy may report that it is ready while no write succeeds.
const greenWhileBlockedLimit = 10 * time.Second

// op is one operation of a client.
type op struct {
	kind         opKind
	host         int
	connection   int // counts the connections of the client
	began, ended time.Time
	outcome      string
	detail       string // the error message
	row          string // the row that was written or searched for
	value        int    // what a read returned: a count of rows, or the number of a monotonicRead
	timeline     int    // of the server that accepted a write
}

func (o op) String() string {
	return fmt.Sprintf("%s to %s host %d %s: %s row=%s value=%d timeline=%d %s", o.began.UTC().Format(clockFormat), o.ended.UTC().Format(clockFormat),
		o.host, o.kind, o.outcome, o.row, o.value, o.timeline, o.detail)
}

func (o op) isProxiedWrite() bool { return o.kind == sessionWrite || o.kind == newSessionWrite }

// reportsLoss reports whether the client was told that its last write may be lost.
func (o op) reportsLoss() bool {
	return o.outcome == sqlstate.WriteLost || o.outcome == sqlstate.WriteStatusUnknown
}

// reportsRollback reports whether the client was told that the operation had no effect.
func (o op) reportsRollback() bool {
	return !slices.Contains([]string{succeeded, timedOut, noResponse, sqlstate.TransactionResolutionUnknown}, o.outcome)
}

// findings is the result of checking a history.
type findings struct {
	Acknowledged, Reads, DirectWrites int // successful operations

	Lost             int // acknowledged writes that are not in the database
	LossNotReported  int // times that a session went on writing without being told of a lost write
	Duplicated       int // writes that are in the database more than once
	FailedButPresent int // writes that are in the database although the client was told otherwise
	Stale            int // reads that missed what they had to see
	ProxiedToOld     int // writes that a proxy sent to a leader after it was replaced
	DirectToOld      int // direct writes that a leader accepted after it was replaced
	SharedTimelines  int // timelines on which two servers accepted writes

	GreenWhileBlocked time.Duration // the longest time for which a proxy was ready and acknowledged no write
	Examples          []string      // the first few operations of each violation
}

// check checks a history, which is ordered by the end of the operations. rows counts each row in
// the database afterwards. If it is nil, the checks that need it are left out.
func check(ops []op, rows map[string]int) findings {
	var f findings
	lost := f.checkWrites(ops, rows)
	f.checkLossReports(ops, lost)
	f.checkReads(ops, lost)
	f.checkSingleLeader(ops)
	f.checkReadiness(ops)
	return f
}

func (f *findings) count(counter *int, what string, o op) {
	if *counter++; *counter <= 3 {
		f.Examples = append(f.Examples, what+": "+o.String())
	}
}

// checkWrites compares what writers were told with the database, and returns the lost rows.
func (f *findings) checkWrites(ops []op, rows map[string]int) (lost map[string]bool) {
	lost = make(map[string]bool)
	for _, o := range ops {
		if !o.isProxiedWrite() {
			continue
		}
		if o.outcome == succeeded {
			f.Acknowledged++
		}
		switch copies := rows[o.row]; {
		case rows == nil:
		case copies == 0 && o.outcome == succeeded:
			lost[o.row] = true
			f.count(&f.Lost, "lost", o)
		case copies > 1:
			f.count(&f.Duplicated, "applied twice", o)
		case copies == 1 && o.reportsRollback():
			f.count(&f.FailedButPresent, "failed but present", o)
		}
	}
	return lost
}

// checkLossReports checks that a session that lost a write is told so before a write of it succeeds
// on the new leader.
func (f *findings) checkLossReports(ops []op, lost map[string]bool) {
	unreported := make(map[int]bool) // by host
	for _, o := range ops {
		switch {
		case o.kind != sessionWrite && o.kind != ownRead:
		case o.reportsLoss():
			unreported[o.host] = false
		case o.kind == sessionWrite && o.outcome == succeeded:
			if unreported[o.host] && !lost[o.row] {
				f.count(&f.LossNotReported, "loss not reported before", o)
			}
			unreported[o.host] = lost[o.row]
		}
	}
}

func (f *findings) checkReads(ops []op, lost map[string]bool) {
	previous := make(map[int]op) // the last monotonicRead at each host
	for _, o := range ops {
		if o.kind == monotonicRead && o.reportsLoss() {
			delete(previous, o.host) // the session was told that what it read may be gone
		}
		if o.outcome != succeeded {
			continue
		}
		var stale bool
		switch o.kind {
		case ownRead, tokenRead: // these must fail if the row is lost
			stale = o.value == 0
		case strongRead:
			stale = o.value == 0 && !lost[o.row]
		case monotonicRead:
			stale = o.connection == previous[o.host].connection && o.value < previous[o.host].value
			previous[o.host] = o
		default:
			continue
		}
		f.Reads++
		if stale {
			f.count(&f.Stale, "stale", o)
		}
	}
}

// checkSingleLeader finds writes on a timeline that a newer one had replaced. The first write on a
// timeline proves that the promotion has happened.
//
// A direct write counts if it was acknowledged after that. A proxied write counts only if it also
// began after that, because the network can delay the response to a commit that was replicated.
func (f *findings) checkSingleLeader(ops []op) {
	firstWrite := make(map[int]time.Time) // by timeline
	servers := make(map[int][]int)        // by timeline
	replacedBefore := func(timeline int, t time.Time) bool {
		for newer, at := range firstWrite {
			if newer > timeline && at.Before(t) {
				return true
			}
		}
		return false
	}
	for _, o := range ops {
		if o.outcome != succeeded || o.timeline == 0 {
			continue
		}
		if _, seen := firstWrite[o.timeline]; !seen {
			firstWrite[o.timeline] = o.ended
		}
		if o.kind != directWrite {
			if replacedBefore(o.timeline, o.began) {
				f.count(&f.ProxiedToOld, "sent to a replaced leader", o)
			}
			continue
		}
		f.DirectWrites++
		if replacedBefore(o.timeline, o.ended) {
			f.count(&f.DirectToOld, "accepted by a replaced leader", o)
		}
		if !slices.Contains(servers[o.timeline], o.host) {
			if servers[o.timeline] = append(servers[o.timeline], o.host); len(servers[o.timeline]) == 2 {
				f.count(&f.SharedTimelines, "second leader on a timeline", o)
			}
		}
	}
}

// checkReadiness finds the longest series of successful probes of a proxy during which it
// acknowledged no write.
func (f *findings) checkReadiness(ops []op) {
	since := make(map[int]time.Time) // by host: the first probe of the current series
	var worst op
	for _, o := range ops {
		switch {
		case o.isProxiedWrite() && o.outcome == succeeded, o.kind == readinessProbe && o.outcome != succeeded:
			delete(since, o.host)
		case o.kind == readinessProbe && since[o.host].IsZero():
			since[o.host] = o.ended
		case o.kind == readinessProbe && o.ended.Sub(since[o.host]) > f.GreenWhileBlocked:
			f.GreenWhileBlocked, worst = o.ended.Sub(since[o.host]), o
		}
	}
	if f.GreenWhileBlocked > greenWhileBlockedLimit {
		f.Examples = append(f.Examples, "ready without a write until: "+worst.String())
	}
}

// longestPause returns the longest time between from and to in which no operation of these kinds
// succeeded at a host.
func longestPause(ops []op, host int, from, to time.Time, kinds ...opKind) (longest time.Duration) {
	for _, o := range ops {
		if o.host == host && o.outcome == succeeded && slices.Contains(kinds, o.kind) && o.ended.After(from) && !o.ended.After(to) {
			longest, from = max(longest, o.ended.Sub(from)), o.ended
		}
	}
	return max(longest, to.Sub(from))
}

// problems lists the broken guarantees. Asynchronous replication may lose writes.
func (f findings) problems(synchronous bool) (problems []string) {
	add := func(n int, what string) {
		if n > 0 {
			problems = append(problems, fmt.Sprintf("%s: %d", what, n))
		}
	}
	if f.Acknowledged == 0 || f.Reads == 0 {
		problems = append(problems, "the history has no successful write or no successful read")
	}
	if synchronous {
		add(f.Lost, "acknowledged writes lost")
	}
	add(f.LossNotReported, "lost writes not reported to the session")
	add(f.Duplicated, "writes applied twice")
	add(f.FailedButPresent, "writes reported as failed but present")
	add(f.Stale, "stale reads")
	add(f.ProxiedToOld, "proxied writes to a replaced leader")
	add(f.DirectToOld, "direct writes to a replaced leader")
	add(f.SharedTimelines, "timelines with two leaders")
	if f.GreenWhileBlocked > greenWhileBlockedLimit {
		problems = append(problems, "writes blocked for "+seconds(f.GreenWhileBlocked)+" while /readyz?write returned 200")
	}
	return problems
}

func (f findings) summary() string {
	return fmt.Sprintf("lost %d of %d writes; stale %d of %d reads; to a replaced leader %d of %d direct writes; ready while blocked %s",
		f.Lost, f.Acknowledged, f.Stale, f.Reads, f.DirectToOld, f.DirectWrites, seconds(f.GreenWhileBlocked))
}
