package lagwatch

import (
	"context"
	"errors"
	"fmt"
	"math"
	"strconv"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/lsnproxy/lsnproxy/lsn"
	"github.com/lsnproxy/lsnproxy/topology"
)

// nudger ends stalls on a quiet leader. A right token may stand for log that
// nobody flushes for many seconds: that of another session's open transaction,
// or of an asynchronous commit. Followers get only what is flushed. A commit
// with an xid of its own flushes everything before it, so one nudge serves all
// who wait.
//
// One goroutine, one connection (opened when first needed and kept), at most
// one nudge at a time and at most one for each wait.
type nudger struct {
	w      *Watcher
	wakeup chan struct{} // one slot: a wait for a position has lasted too long

	conn *monitorConn // to the leader; nil if there is none

	failing bool // the last nudge could not be carried out

	nudges, failures atomic.Uint64
}

// wake tells the nudger to look at the waits again.
func (d *nudger) wake() {
	select {
	case d.wakeup <- struct{}{}:
	default: // it has been told already
	}
}

// run nudges the leader whenever a wait has lasted too long, until ctx ends.
func (d *nudger) run(ctx context.Context) {
	defer d.closeConn()
	for ctx.Err() == nil {
		covered, target, due := d.pendingWaits()
		var timeout <-chan time.Time
		switch left := due.Since(topology.Now()); {
		case len(covered) == 0:
			if d.w.board.View().Leader == topology.NoLeader {
				d.closeConn() // it may be shutting down, and wait for us
			}
		case left <= 0:
			d.flushForWaits(ctx, covered, target)
			continue
		case left <= urgentNudgeDelay:
			sleepBriefly(left)
			continue
		default:
			timeout = time.After(left)
		}
		select {
		case <-ctx.Done():
		case <-d.wakeup:
		case <-timeout:
		}
	}
}

// sleepBriefly blocks the thread. The timers of an idle Go runtime take at least a millisecond.
func sleepBriefly(d time.Duration) {
	t := syscall.NsecToTimespec(int64(d))
	_ = syscall.Nanosleep(&t, nil) // the caller checks the time again
}

// pendingWaits returns the waits that a nudge begun now would cover, the furthest of
// their positions, and when the first of them will have lasted too long.
func (d *nudger) pendingWaits() (covered []*Wait, target lsn.LSN, due topology.Instant) {
	d.w.mu.Lock()
	defer d.w.mu.Unlock()
	due = math.MaxInt64
	for wait := range d.w.mu.waits.needingFlush(d.w.board.View()) {
		covered = append(covered, wait)
		target = max(target, wait.need.Position.LSN)
		due = min(due, wait.nudgeDue(d.w.currentOptions()))
	}
	return covered, target, due
}

// flushForWaits sees to it that the leader has flushed up to target.
func (d *nudger) flushForWaits(ctx context.Context, covered []*Wait, target lsn.LSN) {
	nudged, err := d.flushLeader(ctx, target)
	if ctx.Err() != nil {
		return
	}
	if err != nil {
		d.closeConn()
		d.failures.Add(1)
		if !d.failing {
			d.failing = true
			d.w.currentOptions().Log.Warn("a stalled leader cannot be nudged", "why", err.Error())
		}
		sleep(ctx, d.w.currentOptions().Interval)
		return
	}
	d.failing = false
	if nudged {
		d.nudges.Add(1)
	}
	d.w.mu.Lock()
	defer d.w.mu.Unlock()
	for _, wait := range covered {
		wait.flushed = true
	}
}

// flushLeader commits an empty message on the leader, unless it has flushed up to
// target already: then the stall is the follower's. It reports whether it did.
func (d *nudger) flushLeader(ctx context.Context, target lsn.LSN) (nudged bool, err error) {
	v := d.w.board.View()
	if v.Leader == topology.NoLeader {
		return false, errors.New("there is no leader")
	}
	sql := fmt.Sprintf("SELECT pg_current_xact_id(), pg_logical_emit_message(true, '', '') WHERE pg_current_wal_flush_lsn() < '%v'", target)
	if d.conn != nil && d.w.Watches(v.Leader, d.conn.server) {
		if nudged, err := d.commitNudge(ctx, sql); err == nil {
			return nudged, nil
		}
		// The connection was idle and may be of an earlier run of the server.
	}
	d.closeConn()
	if err := d.connect(ctx, &v.Nodes[v.Leader]); err != nil {
		return false, err
	}
	return d.commitNudge(ctx, sql)
}

// connect opens the link. A nudge is a write, so the server is verified first.
func (d *nudger) connect(ctx context.Context, leader *topology.Node) (err error) {
	verify := d.w.Verifier(leader.ID)
	if d.conn, err = dialWithFallback(ctx, leader.Address, d.w.currentOptions(), nudgeParameters); err != nil {
		return err
	}
	defer d.conn.closeOnCancel(ctx)()
	if d.conn.server, err = d.conn.queryIdentity(); err != nil {
		return err
	}
	return verify(d.conn.server)
}

// commitNudge runs the nudge's statement, and records its transaction if it had one.
func (d *nudger) commitNudge(ctx context.Context, sql string) (nudged bool, err error) {
	defer d.conn.closeOnCancel(ctx)()
	row, err := d.conn.queryRow(sql)
	if err != nil || len(row) == 0 {
		return false, err
	}
	xid, err := strconv.ParseUint(row[0], 10, 64)
	if err != nil {
		return false, fmt.Errorf("transaction id of a nudge: %w", err)
	}
	d.w.mu.Lock()
	defer d.w.mu.Unlock()
	d.w.mu.builder.lastNudge = transactionID{d.conn.server.Run, xid}
	return true, nil
}

// nudgeParameters makes a commit flush the log and wait for nothing else: not for the
// answer of a synchronous standby, which may be the one that stalls.
var nudgeParameters = map[string]string{"synchronous_commit": "local"}

// closeConn closes the connection.
func (d *nudger) closeConn() {
	if d.conn != nil {
		d.conn.close()
		d.conn = nil
	}
}
