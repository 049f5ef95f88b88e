package definitions

import (
	"context"
	"errors"
	"strconv"
	"strings"
	"time"

	"github.com/lsnproxy/lsnproxy/backend"
	"github.com/lsnproxy/lsnproxy/internal/memory"
	"github.com/lsnproxy/lsnproxy/internal/placement"
	"github.com/lsnproxy/lsnproxy/lagwatch"
	"github.com/lsnproxy/lsnproxy/lsn"
	"github.com/lsnproxy/lsnproxy/topology"
	"github.com/lsnproxy/lsnproxy/wire"
)

// loadParams are the additional startup parameters of connections that load a catalog. A load must
// not wait for a lock: on a follower, replay holds the locks of the leader's transactions, and would
// in turn wait for the load's snapshot. A database's owner must not be able to force slow plans on it.
var loadParams = func() []wire.Param {
	params := []wire.Param{
		{Name: "lock_timeout", Value: "20ms"},
		{Name: "seq_page_cost", Value: "1"},
		{Name: "random_page_cost", Value: "4"},
		{Name: "cpu_tuple_cost", Value: "0.01"},
		{Name: "cpu_index_tuple_cost", Value: "0.005"},
		{Name: "cpu_operator_cost", Value: "0.0025"},
		{Name: "join_collapse_limit", Value: "8"},
		{Name: "from_collapse_limit", Value: "8"},
	}
	for method := range strings.FieldsSeq("seqscan indexscan indexonlyscan bitmapscan nestloop hashjoin mergejoin hashagg material sort") {
		params = append(params, wire.Param{Name: "enable_" + method, Value: "on"})
	}
	return params
}()

// fetchCatalog loads the catalog, preferably from a follower that has replayed up to the leader's
// current position. That spares the leader the work, and an open snapshot that would keep VACUUM
// from removing old rows and marking pages all-visible. It uses the leader instead if no follower
// is usable, or if sessions have no catalog and the followers lag. After repeated failures, every
// fifth attempt also uses the leader.
func (k *Keeper) fetchCatalog(login backend.Login, attempt int, request *loadRequest) (*catalogData, error) {
	ctx := k.ctx
	login.Params = loadParams
	v := k.o.Board.View()
	candidate := acceptAnyFollower
	if request.urgent && v.Leader != topology.NoLeader {
		candidate = hasLowReplayLag
	}
	if findUsableFollower(v, candidate) != placement.NoNode && (attempt%triesPerLeaderTry != 0 || v.Leader == topology.NoLeader) {
		required := k.sampleLeaderPosition(ctx)
		if v.History.Contains(request.after) { // if the position is not in the leader's history, a failover has lost the catalog change
			required = lsn.Later(required, request.after)
		}
		if follower := k.awaitFollowerReplay(ctx, required); follower != placement.NoNode {
			return k.fetchCatalogFromNode(ctx, follower, login, required, request)
		}
		if v = k.o.Board.View(); !request.urgent || v.Leader == topology.NoLeader {
			return nil, errBehind
		}
	}
	if v.Leader == topology.NoLeader {
		return nil, errNoNode
	}
	p, err := k.fetchCatalogFromNode(ctx, v.Leader, login, lsn.Position{}, request)
	if err == nil {
		p.fromLeader = true
	}
	return p, err
}

// nodeStateQuery returns the node's replay LSN (read before the catalog's snapshot is taken),
// whether the database is a template, and the size of pg_class.
const nodeStateQuery = "SELECT pg_catalog.pg_last_wal_replay_lsn(), datistemplate, pg_catalog.pg_relation_size('pg_catalog.pg_class')" +
	" FROM pg_catalog.pg_database WHERE datname OPERATOR(pg_catalog.=) pg_catalog.current_database()"

// loadRequest describes what one load must fetch.
type loadRequest struct {
	base *catalogData // the current catalog data, which the load extends; nil for a full load
	// returns the names of the relations to fetch, if the database is too large to load all
	// relations
	names func() []string

	urgent bool         // sessions have no catalog until this load ends
	after  lsn.Position // the last catalog change in the WAL stream
	xids   []uint32     // transactions that changed the catalog since the last load

	lastTook     time.Duration // how long the database's previous load used its connection
	queued, took time.Duration // results: how long this load waited for its turn, and used its connection
}

// fetchCatalogFromNode loads the catalog from one node. It returns errBehind if the node has not replayed
// up to the required WAL position. A zero position disables this check.
func (k *Keeper) fetchCatalogFromNode(ctx context.Context, node int, login backend.Login, required lsn.Position, request *loadRequest) (*catalogData, error) {
	data, err := k.fetchCatalogInTurn(ctx, node, login, required, request)
	if errors.Is(err, errNotQuick) {
		request.lastTook = slowLoad
		return k.fetchCatalogInTurn(ctx, node, login, required, request)
	}
	return data, err
}

// fetchCatalogInTurn waits for the load's turn, and then makes one attempt.
func (k *Keeper) fetchCatalogInTurn(ctx context.Context, node int, login backend.Login, required lsn.Position, request *loadRequest) (*catalogData, error) {
	arrived := time.Now()
	release, err := k.catalogLoads.acquire(ctx, request.lastTook)
	if err != nil {
		return nil, err
	}
	defer release()
	request.queued = time.Since(arrived)
	size := loadSize{admittedAsSlow: request.lastTook >= slowLoad}
	defer func() { request.took = size.duration(time.Since(arrived) - request.queued) }()
	ctx, cancel := context.WithTimeout(ctx, loadTimeout)
	defer cancel()
	v := k.o.Board.View()
	ctx, stop := k.o.Watch.WhileReachable(ctx, node)
	defer stop()
	login.Verify = k.o.Watch.Verifier(node)
	line, err := backend.OpenInternal(ctx, v.Nodes[node].Address, login)
	if err != nil {
		return nil, err
	}
	defer line.Close()
	line.Long()
	query := size.counting(skippingDeepTrees(newUTF8QueryFunc(ctx, line)))
	rows, err := query(nodeStateQuery)
	if err != nil {
		return nil, err
	}
	if len(rows) != 1 || len(rows[0]) != 3 {
		return nil, errors.New("the current database was not found in pg_database")
	}
	if !required.IsZero() {
		at, err := lsn.Parse(rows[0][0])
		if err != nil || !v.History.Covers(lsn.Position{Timeline: v.Nodes[node].Position.Timeline, LSN: at}, required) {
			return nil, errBehind
		}
	}
	if rows[0][0] == "" { // no replay LSN: the node is the leader
		if err := awaitTransactionsEnded(ctx, query, request.xids); err != nil {
			return nil, err
		}
	}
	k.o.OnTemplateStatus(login.Database, rows[0][1] == "t")
	pgClassBytes, err := strconv.ParseInt(rows[0][2], 10, 64)
	switch {
	case err != nil:
		return nil, err
	case request.base != nil:
		return request.base.addRelations(query, request.names())
	case pgClassBytes < largePgClassBytes:
		return loadFullCatalog(query)
	default:
		return loadPartialCatalog(query, request.names)
	}
}

// sampleLeaderPosition returns a position that covers every commit that the leader has acknowledged
// so far. It returns the zero Position if the leader is not sampled in time.
func (k *Keeper) sampleLeaderPosition(ctx context.Context) lsn.Position {
	begun := topology.Now()
	k.awaitViewCondition(ctx, catchUpTimeout, lagwatch.Need{Leader: true, Node: placement.NoNode}, func(v *topology.View) bool { _, ok := memory.LeaderPositionSince(v, begun); return ok })
	required, ok := memory.LeaderPositionSince(k.o.Board.View(), begun)
	if !ok {
		return lsn.Position{}
	}
	return required
}

// awaitFollowerReplay waits up to catchUpTimeout until a usable follower has replayed up to the given
// position. It returns that follower, or placement.NoNode.
func (k *Keeper) awaitFollowerReplay(ctx context.Context, at lsn.Position) int {
	return k.awaitFollowerReplayWithin(ctx, catchUpTimeout, lagwatch.Need{Followers: true, Node: placement.NoNode, Position: at}, at)
}

// awaitFollowerReplayWithin waits until a usable follower has replayed up to the given position, or the timeout
// expires. It returns that follower, or placement.NoNode. The need argument says which nodes are
// polled during the wait.
func (k *Keeper) awaitFollowerReplayWithin(ctx context.Context, timeout time.Duration, need lagwatch.Need, at lsn.Position) int {
	covers := func(n *topology.Node, v *topology.View) bool { return v.History.Covers(n.Position, at) }
	k.awaitViewCondition(ctx, timeout, need, func(v *topology.View) bool { return findUsableFollower(v, covers) != placement.NoNode })
	return findUsableFollower(k.o.Board.View(), covers)
}

// awaitViewCondition blocks until the cluster's state satisfies the given condition, or the timeout expires.
// It reports whether the condition holds for the current state.
func (k *Keeper) awaitViewCondition(ctx context.Context, timeout time.Duration, need lagwatch.Need, wanted func(*topology.View) bool) bool {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	wait := k.o.Watch.Await(need, wanted, cancel)
	defer wait.Cancel()
	<-ctx.Done()
	return wanted(k.o.Board.View())
}

func acceptAnyFollower(*topology.Node, *topology.View) bool { return true }

// hasLowReplayLag reports whether a follower can be expected to replay a new commit well within
// catchUpTimeout.
func hasLowReplayLag(n *topology.Node, _ *topology.View) bool {
	// the limit on the measured lag is generous, because the measurement includes the time between
	// two health checks
	return n.ReplayDelay < catchUpTimeout/2 && n.Lag < time.Second
}

// findUsableFollower returns the first usable follower for which the accept function returns true, or
// placement.NoNode.
func findUsableFollower(v *topology.View, accept func(*topology.Node, *topology.View) bool) int {
	for i := range v.Nodes {
		if n := &v.Nodes[i]; n.State == topology.Usable && i != v.Leader && accept(n, v) {
			return i
		}
	}
	return placement.NoNode
}

var (
	errNoNode = errors.New("no node is usable")
	errBehind = errors.New("no follower has replayed up to the leader's position")
)
