package lagwatch

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/lsnproxy/lsnproxy/internal/servers"
	"github.com/lsnproxy/lsnproxy/lsn"
	"github.com/lsnproxy/lsnproxy/topology"
)

// timelineHistoryCache fetches a node's timeline history once for each timeline.
type timelineHistoryCache struct {
	n    *nodeMonitor
	conn *monitorConn // the node's monitor connection

	cached   lsn.History
	failedAt topology.Instant // time of the last failed fetch; 0 if none has failed

	// whether the leader's promotion LSN has been queried; once is enough, because the timeline
	// cannot change while the connection is open
	promotionQueried bool

	replay servers.ReplayTimeline
}

// addHistoryToSample corrects a follower's timeline, and adds the timeline history to a health check result.
// If a leader's history is not known, it adds the LSN of the leader's promotion instead. It returns an
// error only if the monitor connection fails.
func (p *timelineHistoryCache) addHistoryToSample(ctx context.Context, s *sample) (err error) {
	if !s.leader {
		query := func(command string) (string, error) { return p.queryOverReplicationConn(ctx, command) }
		timeline := p.replay.Correct(s.position, s.isStreaming(), query)
		s.position.Timeline, s.hasWALSource = timeline, s.hasWALSource && timeline >= s.position.Timeline
	}
	s.history = p.loadHistory(ctx, s.position.Timeline, s.leader)
	if s.leader && !s.history.Known() && !p.promotionQueried {
		p.promotionQueried = true
		s.promotedAt, err = p.conn.queryPromotionLSN()
	}
	return err
}

// historyRetryDelay is the time to wait after a failed fetch of the timeline history.
const historyRetryDelay = time.Second

// loadHistory returns the history of timeline. If the fetch fails, it returns a history without
// ancestors (Known reports false), which contains no position of an older timeline. A later call
// retries the fetch, but only on a leader.
func (p *timelineHistoryCache) loadHistory(ctx context.Context, timeline uint32, leader bool) lsn.History {
	if p.cached.Timeline == timeline && p.cached.Known() {
		return p.cached
	}
	if p.cached.Timeline != timeline {
		p.cached, p.failedAt = lsn.History{Timeline: timeline}, 0
	}
	if timeline == 1 || p.failedAt != 0 && (!leader || topology.Now().Since(p.failedAt) < historyRetryDelay) {
		return p.cached
	}
	h, err := p.fetchHistoryFile(ctx, timeline)
	if err == nil {
		p.cached = h
		return h
	}
	if p.failedAt == 0 && leader {
		p.n.w.currentOptions().Log.Warn("could not read timeline history; positions on older timelines are treated as lost "+
			"unless this proxy observed the promotion; the monitoring role needs REPLICATION or EXECUTE on pg_read_file(text)",
			"node", p.n.address, "timeline", timeline, "why", err.Error())
	}
	p.failedAt = topology.Now()
	return p.cached
}

// fetchHistoryFile reads the timeline history file with the TIMELINE_HISTORY replication command or, if that
// fails, with pg_read_file.
func (p *timelineHistoryCache) fetchHistoryFile(ctx context.Context, timeline uint32) (lsn.History, error) {
	text, err := p.queryOverReplicationConn(ctx, fmt.Sprintf("TIMELINE_HISTORY %d", timeline))
	if err != nil {
		row, err2 := p.conn.queryRow(fmt.Sprintf("SELECT pg_read_file('pg_wal/%08X.history')", timeline))
		if err2 != nil {
			return lsn.History{}, errors.Join(err, err2)
		}
		if len(row) != 1 {
			return lsn.History{}, errors.Join(err, errors.New("pg_read_file returned no row"))
		}
		text = row[0]
	}
	return lsn.ParseHistory(timeline, []byte(text))
}

// queryOverReplicationConn runs a command on a new connection with replication=database. That kind of
// replication connection matches the same pg_hba.conf entry as the monitor connection. It returns the
// second column, which is the content for TIMELINE_HISTORY and the timeline for IDENTIFY_SYSTEM.
func (p *timelineHistoryCache) queryOverReplicationConn(ctx context.Context, command string) (text string, err error) {
	p.n.task.Offload(func() { text, err = p.dialAndQuery(ctx, command) })
	return text, err
}

func (p *timelineHistoryCache) dialAndQuery(ctx context.Context, command string) (string, error) {
	l, err := dialAndQueryIdentity(ctx, p.n.address, p.n.w.currentOptions(), map[string]string{"replication": "database"})
	if err != nil {
		return "", err
	}
	defer l.close()
	if l.server != p.conn.server {
		p.n.reportIdentityMismatch(identityMismatch{l.server, l.opened})
		return "", servers.ErrWrongServer
	}
	defer l.closeOnCancel(ctx)()
	row, err := l.queryRow(command)
	if err != nil {
		return "", err
	}
	if len(row) < 2 {
		return "", fmt.Errorf("%s returned %d columns, expected at least 2", command, len(row))
	}
	return row[1], nil
}
