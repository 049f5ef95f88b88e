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
	w    *Watcher
	kick chan struct{} // one slot: a wait for a position has lasted too long

	link *link // to the leader; nil if there is none

	failing bool // the last nudge could not be carried out

	done, failed atomic.Uint64
}

// poke tells the nudger to look at the waits again.
func (d *nudger) poke() {
	select {
	case d.kick <- struct{}{}:
	default: // it has been told already
	}
}

// run nudges the leader whenever a wait has lasted too long, until ctx ends.
func (d *nudger) run(ctx context.Context) {
	defer d.drop()
	for ctx.Err() == nil {
		covered, target, due := d.look()
		var timeout <-chan time.Time
		switch left := due.Since(topology.Now()); {
		case len(covered) == 0:
			if d.w.board.View().Leader == topology.NoLeader {
				d.drop() // it may be shutting down, and wait for us
			}
		case left <= 0:
			d.serve(ctx, covered, target)
			continue
		case left <= flushAfter:
			sleepBriefly(left)
			continue
		default:
			timeout = time.After(left)
		}
		select {
		case <-ctx.Done():
		case <-d.kick:
		case <-timeout:
		}
	}
}

// sleepBriefly blocks the thread. The timers of an idle Go runtime take at least a millisecond.
func sleepBriefly(d time.Duration) {
	t := syscall.NsecToTimespec(int64(d))
	_ = syscall.Nanosleep(&t, nil) // the caller checks the time again
}

// look returns the waits that a nudge begun now would cover, the furthest of
// their positions, and when the first of them will have lasted too long.
func (d *nudger) look() (covered []*Wait, target lsn.LSN, due topology.Instant) {
	d.w.mu.Lock()
	defer d.w.mu.Unlock()
	due = math.MaxInt64
	for wait := range d.w.mu.waits.unflushed(d.w.board.View()) {
		covered = append(covered, wait)
		target = max(target, wait.need.Position.LSN)
		due = min(due, wait.nudgeDue(d.w.o()))
	}
	return covered, target, due
}

// serve sees to it that the leader has flushed up to target.
func (d *nudger) serve(ctx context.Context, covered []*Wait, target lsn.LSN) {
	nudged, err := d.flush(ctx, target)
	if ctx.Err() != nil {
		return
	}
	if err != nil {
		d.drop()
		d.failed.Add(1)
		if !d.failing {
			d.failing = true
			d.w.o().Log.Warn("a stalled leader cannot be nudged", "why", err.Error())
		}
		sleep(ctx, d.w.o().Interval)
		return
	}
	d.failing = false
	if nudged {
		d.done.Add(1)
	}
	d.w.mu.Lock()
	defer d.w.mu.Unlock()
	for _, wait := range covered {
		wait.flushed = true
	}
}

// flush commits an empty message on the leader, unless it has flushed up to
// target already: then the stall is the follower's. It reports whether it did.
func (d *nudger) flush(ctx context.Context, target lsn.LSN) (nudged bool, err error) {
	v := d.w.board.View()
	if v.Leader == topology.NoLeader {
		return false, errors.New("there is no leader")
	}
	sql := fmt.Sprintf("SELECT pg_current_xact_id(), pg_logical_emit_message(true, '', '') WHERE pg_current_wal_flush_lsn() < '%v'", target)
	if d.link != nil && d.w.Watches(v.Leader, d.link.server) {
		if nudged, err := d.commit(ctx, sql); err == nil {
			return nudged, nil
		}
		// The connection was idle and may be of an earlier run of the server.
	}
	d.drop()
	if err := d.connect(ctx, &v.Nodes[v.Leader]); err != nil {
		return false, err
	}
	return d.commit(ctx, sql)
}

// connect opens the link. A nudge is a write, so the server is verified first.
func (d *nudger) connect(ctx context.Context, leader *topology.Node) (err error) {
	verify := d.w.Verifier(leader.ID)
	if d.link, err = reach(ctx, leader.Address, d.w.o(), flushing); err != nil {
		return err
	}
	defer d.link.until(ctx)()
	if d.link.server, err = d.link.identify(); err != nil {
		return err
	}
	return verify(d.link.server)
}

// commit runs the nudge's statement, and records its transaction if it had one.
func (d *nudger) commit(ctx context.Context, sql string) (nudged bool, err error) {
	defer d.link.until(ctx)()
	row, err := d.link.query(sql)
	if err != nil || len(row) == 0 {
		return false, err
	}
	xid, err := strconv.ParseUint(row[0], 10, 64)
	if err != nil {
		return false, fmt.Errorf("transaction id of a nudge: %w", err)
	}
	d.w.mu.Lock()
	defer d.w.mu.Unlock()
	d.w.mu.ledger.lastNudge = transaction{d.link.server.Run, xid}
	return true, nil
}

// flushing makes a commit flush the log and wait for nothing else: not for the
// answer of a synchronous standby, which may be the one that stalls.
var flushing = map[string]string{"synchronous_commit": "local"}

// drop closes the connection.
func (d *nudger) drop() {
	if d.link != nil {
		d.link.close()
		d.link = nil
	}
}
