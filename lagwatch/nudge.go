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

// walFlusher forces a WAL flush on an idle leader when reads are waiting. The LSN that a read waits for
// may include WAL that stays unflushed for many seconds, such as that of another session's open
// transaction or of an asynchronous commit, and followers receive only flushed WAL. Committing a
// transaction that has an xid flushes all earlier WAL, so one such commit serves all waiting reads.
//
// It has one goroutine and one connection, which is opened on first use and kept. It forces one
// flush at a time, and at most one for each waiting caller.
type walFlusher struct {
	w      *Watcher
	wakeup chan struct{} // signals that a forced WAL flush may be due; capacity 1

	conn *monitorConn // connection to the leader; nil while disconnected

	failing bool // the last attempt to force a WAL flush failed

	nudges, failures atomic.Uint64
}

// wake makes the background goroutine check again whether a waiting caller needs a WAL flush. It
// does not block.
func (d *walFlusher) wake() {
	select {
	case d.wakeup <- struct{}{}:
	default: // a wake-up is already pending
	}
}

// run forces a WAL flush on the leader whenever a caller has waited too long for unflushed WAL. It
// returns when ctx ends.
func (d *walFlusher) run(ctx context.Context) {
	defer d.closeConn()
	for ctx.Err() == nil {
		covered, target, due := d.findWaitsNeedingFlush()
		var timeout <-chan time.Time
		switch left := due.Since(topology.Now()); {
		case len(covered) == 0:
			if d.w.board.View().Leader == topology.NoLeader {
				d.closeConn() // the former leader may be waiting for this connection to close in order to shut down
			}
		case left <= 0:
			d.flushWALForWaiters(ctx, covered, target)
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

// sleepBriefly blocks the thread for d. It is used for short delays because timers in an idle Go
// runtime take at least a millisecond.
func sleepBriefly(d time.Duration) {
	t := syscall.NsecToTimespec(int64(d))
	_ = syscall.Nanosleep(&t, nil) // the caller checks the time again
}

// findWaitsNeedingFlush returns the waits for WAL that the leader has not flushed yet, the highest LSN among
// them, and the earliest time at which a flush must be forced.
func (d *walFlusher) findWaitsNeedingFlush() (covered []*Wait, target lsn.LSN, due topology.Instant) {
	d.w.mu.Lock()
	defer d.w.mu.Unlock()
	due = math.MaxInt64
	for wait := range d.w.mu.waits.waitsNeedingWALFlush(d.w.board.View()) {
		covered = append(covered, wait)
		target = max(target, wait.need.Position.LSN)
		due = min(due, wait.forcedWALFlushTime(d.w.currentOptions()))
	}
	return covered, target, due
}

// flushWALForWaiters makes the leader flush WAL up to target, and records in each of the given waits
// that its WAL is flushed. After a failure it sleeps for one health check interval.
func (d *walFlusher) flushWALForWaiters(ctx context.Context, covered []*Wait, target lsn.LSN) {
	nudged, err := d.forceLeaderWALFlush(ctx, target)
	if ctx.Err() != nil {
		return
	}
	if err != nil {
		d.closeConn()
		d.failures.Add(1)
		if !d.failing {
			d.failing = true
			d.w.currentOptions().Log.Warn("could not force a WAL flush on the leader", "why", err.Error())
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

// forceLeaderWALFlush commits an empty logical message on the leader, unless the leader has already flushed
// up to target. It reports whether it committed a message.
func (d *walFlusher) forceLeaderWALFlush(ctx context.Context, target lsn.LSN) (nudged bool, err error) {
	v := d.w.board.View()
	if v.Leader == topology.NoLeader {
		return false, errors.New("there is no leader")
	}
	sql := fmt.Sprintf("SELECT pg_current_xact_id(), pg_logical_emit_message(true, '', '') WHERE pg_current_wal_flush_lsn() < '%v'", target)
	if d.conn != nil && d.w.Watches(v.Leader, d.conn.server) {
		if nudged, err := d.runFlushStatement(ctx, sql); err == nil {
			return nudged, nil
		}
		// The idle connection may have been broken by a server restart, so reconnect and retry.
	}
	d.closeConn()
	if err := d.connect(ctx, &v.Nodes[v.Leader]); err != nil {
		return false, err
	}
	return d.runFlushStatement(ctx, sql)
}

// connect opens the connection to the leader. It verifies the server's identity, because forcing a
// WAL flush writes to the server.
func (d *walFlusher) connect(ctx context.Context, leader *topology.Node) (err error) {
	verify := d.w.Verifier(leader.ID)
	d.conn, err = dialWithReplicationFallback(ctx, leader.Address, d.w.currentOptions(), nudgeParameters)
	if err != nil {
		return err
	}
	defer d.conn.closeOnCancel(ctx)()
	d.conn.server, err = d.conn.queryIdentity()
	if err != nil {
		return err
	}
	return verify(d.conn.server)
}

// runFlushStatement runs the statement that forces a WAL flush. If the statement wrote a logical message,
// it records the transaction's ID.
func (d *walFlusher) runFlushStatement(ctx context.Context, sql string) (nudged bool, err error) {
	defer d.conn.closeOnCancel(ctx)()
	row, err := d.conn.queryRow(sql)
	if err != nil || len(row) == 0 {
		return false, err
	}
	xid, err := strconv.ParseUint(row[0], 10, 64)
	if err != nil {
		return false, fmt.Errorf("invalid transaction ID from forced WAL flush: %w", err)
	}
	d.w.mu.Lock()
	defer d.w.mu.Unlock()
	d.w.mu.builder.lastNudge = transactionID{d.conn.server.Run, xid}
	return true, nil
}

// nudgeParameters make a commit wait only for the local WAL flush, and not for a synchronous
// standby, which may itself be stalled.
var nudgeParameters = map[string]string{"synchronous_commit": "local"}

// closeConn closes the connection to the leader, if one is open.
func (d *walFlusher) closeConn() {
	if d.conn != nil {
		d.conn.close()
		d.conn = nil
	}
}
