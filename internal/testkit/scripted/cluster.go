package scripted

import (
	"context"
	"fmt"
	"net"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/lsnproxy/lsnproxy/internal/virtualnet"
)

// Latency is the time that data takes to or from a node, unless SetDelay changes it. It is not zero,
// because the proxy orders events by their times.
const Latency = 50 * time.Microsecond

// host is the host in the nodes' addresses, which are only names: no port is opened.
const host = "127.0.0.1"

// Cluster is a leader and its followers.
type Cluster struct {
	Nodes []*Node // the leader first

	t        testing.TB
	network  *network
	backends sync.WaitGroup

	// mu guards all state of the cluster. A backend holds it except while it waits.
	mu          sync.Mutex
	changed     *sync.Cond
	wal         []commit
	lastPID     uint32
	held        map[string]bool // by statement, in lower case
	drops       map[string]int
	transcripts []*Transcript // nil unless Record was called
}

// commit is a transaction in the WAL. Its index gives its LSN and its transaction ID.
type commit struct {
	at       time.Time
	inserted []string
}

// Node is one server, and the network that leads to it.
type Node struct {
	cluster    *Cluster
	port       int
	backends   map[uint32]*backend
	executed   map[string]int
	startedAt  time.Time // zero while the server is stopped
	checkpoint int       // index in the WAL
	replayed   int       // likewise
	applyDelay time.Duration
	delay      time.Duration
	silent     bool
}

// Start starts a cluster, and stops it when the test ends. It must be called inside synctest.Test,
// before the proxy starts.
func Start(t testing.TB, followers int) *Cluster {
	c := &Cluster{t: t, wal: []commit{{at: time.Now()}}, held: map[string]bool{}, drops: map[string]int{}}
	c.changed = sync.NewCond(&c.mu)
	c.network = &network{dial: c.dial, waiters: make(map[chan struct{}]unix.PollFd), arrived: map[uint64]time.Time{}}
	for i := range 1 + followers {
		c.Nodes = append(c.Nodes, &Node{
			cluster: c, port: 1 + i, backends: map[uint32]*backend{}, executed: map[string]int{}, startedAt: time.Now(), delay: Latency,
		})
	}
	virtualnet.Active = c.network
	t.Cleanup(func() {
		for _, n := range c.Nodes {
			n.Kill()
		}
		c.backends.Wait()
		virtualnet.Active = nil
	})
	return c
}

// Leader returns the first node.
func (c *Cluster) Leader() *Node { return c.Nodes[0] }

// Connect connects to a node's address, or to the Unix socket on which a proxy listens.
func (c *Cluster) Connect(ctx context.Context, address string) (net.Conn, error) {
	if strings.HasPrefix(address, host+":") {
		return c.dial(ctx, address)
	}
	return c.network.connect(address)
}

func (c *Cluster) dial(ctx context.Context, address string) (net.Conn, error) {
	i := slices.IndexFunc(c.Nodes, func(n *Node) bool { return n.Addr() == address })
	if i < 0 {
		c.t.Errorf("no scripted server listens on %s", address)
		return nil, syscall.ECONNREFUSED
	}
	n := c.Nodes[i]
	defer context.AfterFunc(ctx, func() { c.update(func() {}) })()
	c.mu.Lock()
	defer c.mu.Unlock()
	for n.silent && ctx.Err() == nil {
		c.changed.Wait()
	}
	if ctx.Err() != nil {
		return nil, &net.OpError{Op: "dial", Net: "tcp", Err: ctx.Err()}
	}
	if n.startedAt.IsZero() {
		return nil, &net.OpError{Op: "dial", Net: "tcp", Err: syscall.ECONNREFUSED}
	}
	client, server, err := c.network.pair(address)
	if err != nil {
		return nil, err
	}
	c.lastPID++
	b := &backend{node: n, conn: server, pid: c.lastPID}
	n.backends[b.pid] = b
	c.backends.Go(b.run)
	return client, nil
}

// update changes the cluster's state, and makes everything that waits look again.
func (c *Cluster) update(change func()) {
	c.mu.Lock()
	defer c.mu.Unlock()
	change()
	c.changed.Broadcast()
}

// Hold makes a statement wait on every node, as for a lock, until release is called.
func (c *Cluster) Hold(sql string) (release func()) {
	c.update(func() { c.held[strings.ToLower(sql)] = true })
	return func() { c.update(func() { delete(c.held, strings.ToLower(sql)) }) }
}

// Drop makes the next executions of a statement close their connection instead of responding.
func (c *Cluster) Drop(sql string, times int) {
	c.update(func() { c.drops[strings.ToLower(sql)] = times })
}

// Commit commits a transaction of a client that does not use the proxy's network.
func (c *Cluster) Commit() { c.update(func() { c.wal = append(c.wal, commit{at: time.Now()}) }) }

// Executions returns how often the node has begun to execute a statement.
func (n *Node) Executions(sql string) (count int) {
	n.cluster.update(func() { count = n.executed[strings.ToLower(sql)] })
	return count
}

// Busy returns the number of backends that are executing a statement or are in a transaction block.
func (c *Cluster) Busy() (count int) {
	c.update(func() {
		for _, n := range c.Nodes {
			for _, b := range n.backends {
				if b.executing || b.inBlock {
					count++
				}
			}
		}
	})
	return count
}

// Addr returns the node's address for the proxy's configuration.
func (n *Node) Addr() string { return fmt.Sprintf("%s:%d", host, n.port) }

// SetApplyDelay makes a follower replay each commit d after the leader, like recovery_min_apply_delay.
func (n *Node) SetApplyDelay(d time.Duration) {
	n.cluster.update(func() { n.replayed, n.applyDelay = n.position(), d })
}

// SetDelay sets the time that data takes in each direction.
func (n *Node) SetDelay(d time.Duration) { n.cluster.update(func() { n.delay = d }) }

// Blackhole holds back all data, hang-ups and new connections until Heal. Replication continues.
func (n *Node) Blackhole() { n.cluster.update(func() { n.silent = true }) }

// Heal ends Blackhole.
func (n *Node) Heal() { n.cluster.update(func() { n.silent = false }) }

// Reset closes the node's connections. A backend notices that only after its statement.
func (n *Node) Reset() {
	n.cluster.update(func() {
		for _, b := range n.backends {
			_ = b.conn.Close()
		}
	})
}

// Stop shuts the server down in the mode "fast".
func (n *Node) Stop() {
	n.cluster.update(func() {
		n.startedAt = time.Time{}
		for _, b := range n.backends {
			b.terminated = true
			_ = b.conn.SetDeadline(time.Now()) // ends a wait for the client
		}
	})
}

// Kill stops the server without a message to its clients.
func (n *Node) Kill() {
	n.Reset()
	n.Stop()
}

// Start starts a stopped server.
func (n *Node) Start() {
	n.cluster.update(func() { n.startedAt, n.checkpoint = time.Now(), n.position() })
}

func (n *Node) isFollower() bool { return n != n.cluster.Leader() }

func (n *Node) isStreaming() bool { return n.isFollower() && !n.cluster.Leader().startedAt.IsZero() }

// position returns the index of the last commit that the node shows.
func (n *Node) position() int {
	for wal := n.cluster.wal; n.replayed+1 < len(wal) && time.Since(wal[n.replayed+1].at) >= n.applyDelay; {
		n.replayed++
	}
	return n.replayed
}
