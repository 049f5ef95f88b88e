package definitions

import (
	"context"
	"errors"
	"strconv"
	"time"

	"github.com/lsnproxy/lsnproxy/backend"
	"github.com/lsnproxy/lsnproxy/internal/memory"
	"github.com/lsnproxy/lsnproxy/internal/placement"
	"github.com/lsnproxy/lsnproxy/lagwatch"
	"github.com/lsnproxy/lsnproxy/lsn"
	"github.com/lsnproxy/lsnproxy/topology"
	"github.com/lsnproxy/lsnproxy/wire"
)

// loadParams are the session's that asks, whatever the role's own are. It must not
// wait for a lock: on a follower, where replay holds those of the leader's transactions,
// replay would in turn wait for its snapshot.
var loadParams = []wire.Param{
	{Name: "application_name", Value: "lsnproxy"},
	{Name: "client_encoding", Value: "UTF8"},
	{Name: "standard_conforming_strings", Value: "on"},
	{Name: "lock_timeout", Value: "20ms"},
	{Name: "jit", Value: "off"},
	{Name: "max_parallel_workers_per_gather", Value: "0"},
	{Name: "statement_timeout", Value: "0"},
	{Name: "default_transaction_isolation", Value: "read committed"},
}

// fetchCatalog asks a follower that has come as far as the leader is now, so that
// the leader has neither the work nor an open snapshot, for which VACUUM would
// keep old rows and not count their pages as all-visible. The leader is asked if
// no follower is usable, if sessions have no catalog and the followers are behind,
// and now and then when the followers do not answer.
func (k *Keeper) fetchCatalog(login backend.Login, try int, w *loadRequest) (*catalogData, error) {
	ctx, cancel := context.WithTimeout(k.ctx, loadTimeout)
	defer cancel()
	login.Params = loadParams
	v := k.o.Board.View()
	candidate := anyFollower
	if w.urgent && v.Leader != topology.NoLeader {
		candidate = replaysPromptly
	}
	if usableFollower(v, candidate) != placement.NoNode && (try%triesPerLeaderTry != 0 || v.Leader == topology.NoLeader) {
		present := k.sampleLeaderPosition(ctx)
		if v.History.Contains(w.after) { // otherwise a failover has lost the change
			present = lsn.Later(present, w.after)
		}
		if follower := k.awaitReplay(ctx, present); follower != placement.NoNode {
			return k.fetchFromNode(ctx, follower, login, present, w)
		}
		if v = k.o.Board.View(); !w.urgent || v.Leader == topology.NoLeader {
			return nil, errBehind
		}
	}
	if v.Leader == topology.NoLeader {
		return nil, errNoNode
	}
	p, err := k.fetchFromNode(ctx, v.Leader, login, lsn.Position{}, w)
	if err == nil {
		p.fromLeader = true
	}
	return p, err
}

// nodeStateQuery asks how far a follower has come, before the catalog's snapshot is taken,
// whether the database is a template, and whether it has many relations.
const nodeStateQuery = "SELECT pg_catalog.pg_last_wal_replay_lsn(), datistemplate, pg_catalog.pg_relation_size('pg_catalog.pg_class')" +
	" FROM pg_catalog.pg_database WHERE datname OPERATOR(pg_catalog.=) pg_catalog.current_database()"

// loadRequest is what is to be asked for.
type loadRequest struct {
	base  *catalogData    // to be added to; nil: it is out of date
	names func() []string // of relations, where not all are asked for

	urgent bool         // there is no catalog meanwhile
	after  lsn.Position // the last catalog change in the WAL stream
	xids   []uint32     // the transactions of the changes in the stream since the last load
}

// fetchFromNode asks one node, which must have come as far as present.
func (k *Keeper) fetchFromNode(ctx context.Context, node int, login backend.Login, present lsn.Position, w *loadRequest) (*catalogData, error) {
	v := k.o.Board.View()
	login.Verify = k.o.Watch.Verifier(node)
	line, err := backend.Open(ctx, v.Nodes[node].Address, login)
	if err != nil {
		return nil, err
	}
	defer line.Close()
	line.Long()
	ask := func(sql string) ([][]string, error) { return line.Ask(ctx, sql) }
	rows, err := ask(nodeStateQuery)
	if err != nil {
		return nil, err
	}
	if len(rows) != 1 || len(rows[0]) != 3 {
		return nil, errors.New("the server does not know its own database")
	}
	if !present.IsZero() {
		at, err := lsn.Parse(rows[0][0])
		if err != nil || !v.History.Covers(lsn.Position{Timeline: v.Nodes[node].Position.Timeline, LSN: at}, present) {
			return nil, errBehind
		}
	}
	if rows[0][0] == "" { // the leader
		if err := awaitVisible(ctx, ask, w.xids); err != nil {
			return nil, err
		}
	}
	k.o.Template(login.Database, rows[0][1] == "t")
	size, err := strconv.ParseInt(rows[0][2], 10, 64)
	switch {
	case err != nil:
		return nil, err
	case w.base != nil:
		return w.base.addRelations(ask, w.names())
	case size < largePgClassBytes:
		return loadWhole(ask)
	default:
		return loadByName(ask, w.names)
	}
}

// sampleLeaderPosition returns a position that covers all that the leader has acknowledged
// by now; zero if it does not tell.
func (k *Keeper) sampleLeaderPosition(ctx context.Context) lsn.Position {
	begun := topology.Now()
	k.awaitView(ctx, catchUpTimeout, lagwatch.Need{Leader: true, Node: placement.NoNode}, func(v *topology.View) bool { _, ok := memory.LeaderAt(v, begun); return ok })
	present, ok := memory.LeaderAt(k.o.Board.View(), begun)
	if !ok {
		return lsn.Position{}
	}
	return present
}

// awaitReplay waits, not for long, until a usable follower has come as far as at,
// and returns it, or placement.NoNode.
func (k *Keeper) awaitReplay(ctx context.Context, at lsn.Position) int {
	return k.awaitFollower(ctx, catchUpTimeout, lagwatch.Need{Followers: true, Node: placement.NoNode, Position: at}, at)
}

// awaitFollower is awaitReplay with a choice of the timeout and of what is sampled meanwhile.
func (k *Keeper) awaitFollower(ctx context.Context, timeout time.Duration, need lagwatch.Need, at lsn.Position) int {
	covers := func(n *topology.Node, v *topology.View) bool { return v.History.Covers(n.Position, at) }
	k.awaitView(ctx, timeout, need, func(v *topology.View) bool { return usableFollower(v, covers) != placement.NoNode })
	return usableFollower(k.o.Board.View(), covers)
}

// awaitView waits, at most for timeout, for a view that is as wanted. It blocks.
func (k *Keeper) awaitView(ctx context.Context, timeout time.Duration, need lagwatch.Need, wanted func(*topology.View) bool) bool {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	wait := k.o.Watch.Await(need, wanted, cancel)
	defer wait.Cancel()
	<-ctx.Done()
	return wanted(k.o.Board.View())
}

func anyFollower(*topology.Node, *topology.View) bool { return true }

// replaysPromptly reports whether a follower can be expected to replay a new commit well within patience.
func replaysPromptly(n *topology.Node, _ *topology.View) bool {
	return n.ReplayDelay < catchUpTimeout/2 && n.Lag < time.Second // Lag includes the time between two samples
}

// usableFollower returns the first usable follower that will do, or placement.NoNode.
func usableFollower(v *topology.View, accept func(*topology.Node, *topology.View) bool) int {
	for i := range v.Nodes {
		if n := &v.Nodes[i]; n.State == topology.Usable && i != v.Leader && accept(n, v) {
			return i
		}
	}
	return placement.NoNode
}

var (
	errNoNode = errors.New("no node is usable")
	errBehind = errors.New("no follower has come as far as the leader")
)
