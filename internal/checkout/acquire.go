package checkout

import (
	"errors"
	"maps"
	"slices"
	"sync/atomic"
	"time"

	"github.com/lsnproxy/lsnproxy/backend"
	"github.com/lsnproxy/lsnproxy/internal/clienterr"
	"github.com/lsnproxy/lsnproxy/internal/clientsettings"
	"github.com/lsnproxy/lsnproxy/internal/clock"
	"github.com/lsnproxy/lsnproxy/internal/frontend"
	"github.com/lsnproxy/lsnproxy/internal/greeting"
	"github.com/lsnproxy/lsnproxy/internal/held"
	"github.com/lsnproxy/lsnproxy/internal/login"
	"github.com/lsnproxy/lsnproxy/internal/placement"
	"github.com/lsnproxy/lsnproxy/internal/reuse"
	"github.com/lsnproxy/lsnproxy/internal/sqlstate"
	"github.com/lsnproxy/lsnproxy/internal/wait"
	"github.com/lsnproxy/lsnproxy/lagwatch"
	"github.com/lsnproxy/lsnproxy/pool"
	"github.com/lsnproxy/lsnproxy/topology"
	"github.com/lsnproxy/lsnproxy/wire"
)

// Session is what a Checkout asks of its session and of the proxy.
type Session interface {
	LeaderWait() time.Duration       // see session.Options
	SpareConnTimeout() time.Duration // how long a request that must not wait for other clients may wait for a login
	// EpochIfWritable reports whether the node is the leader and the write lease allows new work on it, and returns the epoch.
	EpochIfWritable(node int) (epoch uint64, ok bool)
	AreWritesPaused() bool
	KeepsWaitingForLeader() bool // LeaderWait does not apply
	NeedsStartupSettings() bool  // the batch needs a connection that was opened with the client's startup settings
	// The phases of a shutdown: it has begun; a waiting request must fail; so must one in a transaction.
	IsClosing() bool
	MustStop() bool
	IsGraceOver() bool
	// WithClusterState adds what the client may know about the servers to an error.
	WithClusterState(*wire.Error) *wire.Error
}

// Deps are the parts of a session that a Checkout works with.
type Deps struct {
	Session       Session
	Source        *Source
	Client        *frontend.Conn
	Settings      *clientsettings.State
	Held          *held.State
	Reuse         *reuse.Guard
	RoleAlteredAt *atomic.Int64    // the topology.Instant at which the role was last found changed; nil during the login
	LessBusyNode  pool.Alternative // exists if another node could serve the waiting read sooner
}

// Checkout acquires pooled connections for a request. Its methods need the session's task.
type Checkout struct {
	Deps
	Options  Options
	reserved reservedConn
}

// Acquire acquires a pooled connection to the given node. If the leader argument is true, it
// fails with clienterr.ErrLeaderChanged as soon as that node is no longer the leader.
func (k *Checkout) Acquire(node int, leader bool) (*backend.Conn, *pool.Group, error) {
	g := k.Source.Group(node)
	if leader {
		if node != k.Source.cluster.Board.View().Leader {
			return nil, nil, clienterr.ErrLeaderChanged
		}
		k.Source.queuedForLeader = int32(node)
	}
	request, start := k.Source.Request(k.Settings.Current), k.Client.Loop.Clock()
	if k.Session.NeedsStartupSettings() {
		k.addStartupSettingsToRequest(&request)
	}
	k.applyOptions(&request)
	outdated := k.mayLackRoleChange(node)
	c, err := g.Acquire(k.Client.Waiter.Task, &request)
	for err == nil && k.Reuse.MustReplace(c) {
		g.Destroy(c)
		if request.QueuedAt.IsZero() { // keep the place in the queue and the timeout, or others would take every new connection
			request.QueuedAt = clock.Origin.Add(start)
		}
		c, err = g.Acquire(k.Client.Waiter.Task, &request)
	}
	if err != nil && (err == pool.ErrInterrupted || clienterr.IsUnreachable(err)) && k.Source.WaitsForFormerLeader() && !k.Client.Waiter.Cancelled && !k.Session.IsGraceOver() {
		err = clienterr.ErrLeaderChanged
	}
	k.Source.queuedForLeader = placement.NoNode
	k.Client.Traffic.RecordAcquire(k.Client.Loop.Clock() - start)
	k.recordAbandonedConnWait(err, start)
	if err != nil && clienterr.IsUnreachable(err) {
		k.Source.cluster.Watcher.Doubt(node)
	}
	if clienterr.IsLoginRefused(err) && k.Reuse.DB != nil { // a session that is still logging in needs no check, because any error ends it
		err = k.checkLeaderAcceptsLogin(node, err)
	}
	if err != nil {
		return nil, nil, err
	}
	c.Unfit = c.Unfit || outdated
	return c, g, nil
}

// AcquireApart is like Acquire for the leader, with other options than those of the current batch.
func (k *Checkout) AcquireApart(leader int, options Options, brief bool) (*backend.Conn, *pool.Group, error) {
	savedOptions, savedBrief := k.Options, k.Source.Brief
	k.Options, k.Source.Brief = options, brief
	conn, group, err := k.Acquire(leader, true)
	k.Options, k.Source.Brief = savedOptions, savedBrief
	return conn, group, err
}

// addStartupSettingsToRequest changes the pool request r to ask for a connection that was opened with
// the client's startup settings.
func (k *Checkout) addStartupSettingsToRequest(r *pool.Request) {
	params := slices.Clone(r.Login.Params)
	for _, name := range slices.Sorted(maps.Keys(k.Settings.Current.Brought)) {
		params = append(params, wire.Param{Name: name, Value: k.Settings.Current.Brought[name]})
	}
	r.Login.Params, r.Fingerprint = params, greeting.Fingerprint(r.Login.User, params)
}

// mayLackRoleChange reports whether a follower may not yet have replayed the last change to the session's role.
// A connection that is opened there would keep the old role and settings after the replay.
func (k *Checkout) mayLackRoleChange(node int) bool {
	v := k.Source.cluster.Board.View()
	return k.RoleAlteredAt != nil && node != v.Leader && int64(v.Nodes[node].Fresh) < k.RoleAlteredAt.Load()
}

// WithAnyConn calls the function use with a connection to any usable node, opened with the
// session's login. The function must leave the connection idle. If it fails, the connection is
// discarded.
func (k *Checkout) WithAnyConn(use func(*backend.Conn) error) error {
	k.Source.Brief = true
	defer func() { k.Source.Brief = false }()
	return k.OnAnyNode(func(node int) error {
		c, g, err := k.Acquire(node, node == k.Source.cluster.Board.View().Leader)
		if err != nil {
			return err
		}
		if err := k.useWhileReachable(c, use); err != nil {
			g.Destroy(c)
			return err
		}
		g.Release(c)
		return nil
	})
}

// useWhileReachable calls use with a connection that the session has acquired but does not hold.
// It closes the connection if the node becomes unreachable before use returns.
func (k *Checkout) useWhileReachable(c *backend.Conn, use func(*backend.Conn) error) error {
	node, inUse, loop := c.Node, true, k.Client.Loop // the callback runs on another goroutine, and may outlast the request
	wait := k.Source.cluster.Watcher.Await(lagwatch.Need{Node: placement.NoNode}, func(v *topology.View) bool { return v.Nodes[node].Unreachable != 0 }, func() {
		loop.Post(func() {
			if inUse {
				_ = c.Net.Close() // closing wakes the session
			}
		})
	})
	defer func() {
		inUse = false
		wait.Cancel()
	}()
	return use(c)
}

// OnAnyNode calls connect with the index of a usable node, preferably the leader. It retries for
// up to LeaderWait while the node is unreachable.
func (k *Checkout) OnAnyNode(connect func(node int) error) error {
	deadline := wait.After(k.Session.LeaderWait())
	for {
		hasUsableNode := func(v *topology.View) bool { return login.PickLeaderOrFollower(v) != placement.NoNode }
		if !k.Client.Waiter.ForView(wait.LeaderSample, hasUsableNode, deadline) {
			return k.Session.WithClusterState(&wire.Error{Code: sqlstate.CannotConnectNow, Message: "no server is available"})
		}
		err := connect(login.PickLeaderOrFollower(k.Source.cluster.Board.View()))
		if err == nil {
			return nil
		}
		if !clienterr.IsUnreachable(err) && !errors.Is(err, clienterr.ErrLeaderChanged) || wait.HasPassed(deadline) {
			return clienterr.FromConnect(err)
		}
		if k.Client.Waiter.Sleep(RetryDelay); k.Session.IsClosing() {
			return clienterr.ErrShutdown
		}
	}
}
