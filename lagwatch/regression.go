package lagwatch

import (
	"cmp"
	"errors"
	"strconv"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/lsnproxy/lsnproxy/internal/servers"
	"github.com/lsnproxy/lsnproxy/lsn"
)

// A leader that restarts without WAL that it had flushed, as after a restore, would write other WAL at
// LSNs that its followers know. If a failover can replace it, no client may use it meanwhile: their
// writes would be lost, and would hide that it is behind.

// leadership is what is known about a node as the accepted leader of the last timeline that it led.
type leadership struct {
	system    uint64
	flushed   lsn.Position // the highest flush LSN
	flushedIn int64        // the run of the server that reported it
	lastRun   int64        // the run in the previous sample
	regressed bool         // that run began with less
	followed  bool         // a follower has streamed its timeline without being ahead of it
}

// record applies a sample of the accepted leader.
func (l *leadership) record(s *sample, followed bool) {
	l.followed = followed || l.followed && l.isLedBy(s)
	l.system, l.flushed, l.flushedIn = s.system, lsn.Position{Timeline: s.position.Timeline, LSN: s.received}, s.run
}

func (l *leadership) isLedBy(s *sample) bool {
	return s.leader && s.system == l.system && s.position.Timeline == l.flushed.Timeline
}

// update applies any sample of the node.
func (l *leadership) update(s *sample) {
	switch {
	case !l.isLedBy(s): // the flush LSN is kept, because a restore may pass through such a state
		l.regressed = false
	case s.run != l.lastRun: // the address may also have led to another server for a while
		l.regressed = s.run != l.flushedIn && cmp.Or(s.checkpoint, s.received) < l.flushed.LSN
	}
	l.lastRun = s.run
}

func (b *viewBuilder) isRegressedLeader(r *nodeRecord) bool {
	return r.leadership.regressed && b.ruling != nil && b.ruling.Promotes
}

// queryCheckpoint returns 0 if the server refuses the query, as a managed service may.
func (l *monitorConn) queryCheckpoint() (lsn.LSN, error) {
	row, err := l.queryRow(servers.CheckpointQuery)
	if _, refused := errors.AsType[*pgconn.PgError](err); refused && !servers.IsLockTimeout(err) {
		return 0, nil
	}
	if err != nil || len(row) != 1 {
		return 0, err
	}
	checkpoint, err := strconv.ParseUint(row[0], 10, 64)
	return lsn.LSN(checkpoint), err
}
