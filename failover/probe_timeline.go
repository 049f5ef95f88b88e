package failover

import (
	"context"
	"errors"
	"fmt"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/lsnproxy/lsnproxy/internal/pgops"
	"github.com/lsnproxy/lsnproxy/lsn"
	"github.com/lsnproxy/lsnproxy/topology"
)

// correctTimeline sets a follower's timeline to that of its replay LSN. The WAL of a newer one is of no
// use to a follower that has diverged from it.
func (p *probe) correctTimeline(ctx context.Context, n *Node) {
	timeline := p.replay.Correct(lsn.Position{Timeline: n.Timeline, LSN: n.Replayed}, n.Streaming, func(command string) (string, error) {
		return p.r.queryOverReplicationConn(ctx, p.address, n.Identity.Run, command)
	})
	if n.diverged = timeline < n.Timeline; n.diverged {
		n.Streaming, n.Received = false, n.Replayed
	}
	n.Timeline = timeline
}

// updateTimelineHistory reads the history of the node's timeline, unless that was done before. It waits
// for at most half of Timeout, so that the leader does not appear unreachable; a slower query goes on.
func (p *probe) updateTimelineHistory(ctx context.Context) {
	n := p.snapshot()
	p.mu.Lock()
	known := p.mu.history == n.timelineOnServer() && (p.mu.retryAt == 0 || topology.Now() < p.mu.retryAt)
	p.mu.Unlock()
	if n.Timeline < 2 || known || p.readsHistory.Swap(true) {
		return
	}
	waiting, stopWaiting := context.WithTimeout(ctx, p.r.o.Timeout/2)
	defer stopWaiting()
	p.r.goroutines.Go(func() {
		defer stopWaiting()
		defer p.readsHistory.Store(false)
		p.readTimelineHistory(ctx, &n)
	})
	<-waiting.Done()
}

// readTimelineHistory allows as long as a health check does for its login and its queries.
func (p *probe) readTimelineHistory(ctx context.Context, n *Node) {
	limited, cancel := context.WithTimeout(ctx, 2*p.r.o.Timeout)
	defer cancel()
	h, err := p.r.queryTimelineHistory(limited, p.address, n.Timeline)
	if isTimeout(err) || err == errOtherServer || ctx.Err() != nil {
		return // retried after the next check
	}
	p.mu.Lock()
	isFirst := p.mu.history != n.timelineOnServer()
	if p.mu.timelineOnServer() == n.timelineOnServer() {
		p.mu.history, p.mu.retryAt = n.timelineOnServer(), 0
		p.mu.setHistory(h, true)
		if isTransient(err) {
			p.mu.retryAt = topology.Now() + topology.Instant(p.r.o.Timeout/3)
		}
	}
	p.mu.Unlock()
	if err != nil && isFirst && !n.Follower {
		p.r.o.Log.Warn("could not read the timeline history", "node", p.address, "error", err)
	}
}

// isTransient reports whether err is a failure of the connection, or a refusal that may pass.
func isTransient(err error) bool {
	if refused, ok := errors.AsType[*pgconn.PgError](err); ok {
		return pgops.IsTransientRefusal(refused)
	}
	return err != nil
}

// leftTimelineAt returns where the leader's history leaves the given timeline, or else Switched. The two differ
// if the server was promoted twice in one leader change.
func (n *Node) leftTimelineAt(timeline uint32) lsn.LSN {
	if end, ok := n.findAncestorEnd(timeline); ok {
		return end
	}
	return n.Switched
}

// findAncestorEnd returns where a timeline ends in the node's history, or false if it is no known ancestor.
func (n *Node) findAncestorEnd(timeline uint32) (lsn.LSN, bool) {
	for _, a := range n.History.Ancestors {
		if a.Timeline == timeline {
			return a.End, true
		}
	}
	return 0, false
}

// setHistory sets the node's timeline history, and what follows from it.
func (n *Node) setHistory(h lsn.History, queried bool) {
	n.History, n.Switched = lsn.History{Timeline: n.Timeline, Ancestors: h.Ancestors}, 0
	n.Asked = !n.Follower && n.Timeline > 1 && !queried
	if last := len(h.Ancestors) - 1; last >= 0 && !n.Follower {
		n.Switched = h.Ancestors[last].End
	}
}

func (r *Runner) queryTimelineHistory(ctx context.Context, address string, timeline uint32) (lsn.History, error) {
	text, err := r.queryOverReplicationConn(ctx, address, r.lastSeenServerStartTime(address), fmt.Sprintf("TIMELINE_HISTORY %d", timeline))
	if err != nil {
		return lsn.History{}, err
	}
	return lsn.ParseHistory(timeline, []byte(text))
}

// queryOverReplicationConn is a servers.ReplicationQuery for the server with the given start time.
func (r *Runner) queryOverReplicationConn(ctx context.Context, address string, wantStartTime int64, command string) (string, error) {
	conn, err := r.connectVerifyingStartTime(ctx, address, "database", wantStartTime)
	if err != nil {
		return "", err
	}
	defer pgops.CloseConn(conn)
	results, err := conn.PgConn().Exec(ctx, command).ReadAll()
	if err != nil {
		return "", err
	}
	if len(results) == 0 || len(results[0].Rows) == 0 || len(results[0].Rows[0]) < 2 {
		return "", fmt.Errorf("%s returned no result", command)
	}
	return string(results[0].Rows[0][1]), nil
}
