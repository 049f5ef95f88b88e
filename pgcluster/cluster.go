package pgcluster

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"time"
)

const (
	loopbackHost = "127.0.0.1"
	superuser    = "postgres"
)

// Password is the password of the superuser, postgres. Only clusters with Options.HBA ask for it.
const Password = "postgres"

// DemandSCRAM is a pg_hba.conf line that requires SCRAM authentication from every role.
const DemandSCRAM = "host all,replication all all scram-sha-256"

// Options describes the cluster to start. The zero value is a leader without followers.
type Options struct {
	Followers int // number of streaming followers

	// Dir is the cluster's directory. If it is empty, Start uses a temporary directory, which Stop
	// removes. Otherwise the directory is kept. It must be missing, be empty, or hold a cluster
	// with the same number of nodes, which is then restarted with every node in its last role.
	Dir string

	// Temporary is the parent of the temporary directory. The default is os.TempDir().
	Temporary string

	// Templates is a directory that caches the output of initdb, which halves the cost of later
	// clusters. If it is empty, initdb runs for every cluster.
	Templates string

	PGBin      string            // directory of PostgreSQL's programs; see FindBinaries
	ApplyDelay time.Duration     // recovery_min_apply_delay of every follower
	Settings   map[string]string // extra postgresql.conf settings for every node

	// TLS makes the servers also accept TLS connections, with a certificate from Cluster.Authority.
	// Followers, and clients that use Node.URL, verify it.
	TLS bool

	// HBA holds the lines of pg_hba.conf for every node. They must admit the superuser from this
	// machine, also for replication, requiring no more than Password. If HBA is nil, all
	// connections are trusted.
	HBA []string

	Faults           bool // put a fault-injecting Link in front of every node
	FaultReplication bool // followers also stream through the leader's Link; needs Faults and no Dir

	// Hosts, if set, holds one network namespace for each node to run in. Dir and Faults must then
	// be unset; use Host.Cut to inject faults.
	Hosts []*Host

	Log io.Writer // receives the servers' output; if nil, each node has a log file
}

// Cluster is a set of PostgreSQL servers. It is safe for concurrent use.
type Cluster struct {
	dir              string
	temporary        bool // Stop removes dir
	bin              string
	account          account
	log              io.Writer // shared by the servers; if nil, they write log files
	faultReplication bool
	passwords        bool // servers may require passwords
	tls              bool
	authority        *Authority // nil unless tls is set
	cert, key        []byte     // shared by all servers; nil unless tls is set
	nodes            []*Node
	lock             *os.File
	watchdog         *watchdog

	stopped  atomic.Bool
	stopOnce sync.Once
	stopErr  error

	mu     sync.Mutex
	leader *Node // the last known leader; guarded by mu
}

// Start starts a cluster and waits until every node accepts connections and, in a new cluster,
// every follower is streaming. ctx limits only the start; the cluster runs until Stop.
func Start(ctx context.Context, o Options) (*Cluster, error) {
	if o.Followers < 0 {
		return nil, fmt.Errorf("cannot start a cluster with %d followers", o.Followers)
	}
	if o.FaultReplication && (!o.Faults || o.Dir != "") {
		return nil, errors.New("FaultReplication needs Faults and no Dir: restarted followers would connect to links that no longer exist")
	}
	if o.Hosts != nil && (len(o.Hosts) != o.Followers+1 || o.Dir != "" || o.Faults) {
		return nil, errors.New("option Hosts needs one host per node, and cannot be combined with Dir or Faults")
	}
	bin, err := FindBinaries(o.PGBin)
	if err != nil {
		return nil, err
	}
	account, err := serverAccount()
	if err != nil {
		return nil, err
	}
	c := &Cluster{
		bin: bin, account: account, log: synchronizedWriter(o.Log), faultReplication: o.FaultReplication,
		passwords: o.HBA != nil, tls: o.TLS,
	}
	if err := c.start(ctx, o); err != nil {
		return nil, errors.Join(err, c.Stop())
	}
	return c, nil
}

func (c *Cluster) start(ctx context.Context, o Options) error {
	if err := c.openDir(ctx, o.Dir, o.Temporary); err != nil {
		return err
	}
	kept, err := c.readManifest()
	if err != nil {
		return err
	}
	if err := c.checkManifest(kept, o); err != nil {
		return err
	}
	for i := range o.Followers + 1 {
		name := fmt.Sprintf("node%d", i+1)
		n := &Node{cluster: c, name: name, dir: filepath.Join(c.dir, name)}
		if o.Hosts != nil {
			n.host = o.Hosts[i]
		}
		c.nodes = append(c.nodes, n)
	}
	c.leader = c.nodes[0]
	if o.TLS {
		if err := c.createCertificates(); err != nil {
			return err
		}
	}
	if kept != nil {
		return c.reopen(ctx, o, kept.Ports)
	}
	return c.create(ctx, o)
}

// Stop shuts down every server in immediate mode, removes the temporary directory and waits for
// both. Later calls return the first call's result.
func (c *Cluster) Stop() error {
	c.stopOnce.Do(func() { c.stopErr = c.stop() })
	return c.stopErr
}

func (c *Cluster) stop() error {
	c.stopped.Store(true)
	var servers []*server
	for _, n := range c.nodes {
		n.mu.Lock() // waits for a server launch in progress; later launches see c.stopped
		if s := n.currentServer(); s != nil {
			servers = append(servers, s)
		}
		n.mu.Unlock()
		if n.link != nil {
			n.link.Close()
		}
	}
	stopImmediately(servers)
	var err error
	switch {
	case c.watchdog != nil:
		err = c.watchdog.cleanUpAndWait()
	case c.temporary:
		err = os.RemoveAll(c.dir)
	}
	if c.lock != nil {
		c.lock.Close()
	}
	if err != nil {
		return err
	}
	for _, s := range servers {
		<-s.done
	}
	return nil
}

// Dir returns the cluster's directory.
func (c *Cluster) Dir() string { return c.dir }

// Program returns the path of a PostgreSQL program, such as pgbench, in the directory of the server
// programs. The file may not exist.
func (c *Cluster) Program(name string) string { return filepath.Join(c.bin, name) }

// Nodes returns all nodes in a fixed order. The first was the leader when the cluster was created.
func (c *Cluster) Nodes() []*Node { return slices.Clone(c.nodes) }

// Followers returns all nodes except the Leader, running or not, in the order of Nodes.
func (c *Cluster) Followers() []*Node {
	leader := c.Leader()
	return slices.DeleteFunc(c.Nodes(), func(n *Node) bool { return n == leader })
}

// Leader returns the node that is not in recovery, or of several such nodes the one with the newest
// timeline. If there is none, as after a kill and before a promotion, it returns the last known
// leader. It never returns nil.
func (c *Cluster) Leader() *Node {
	candidates := slices.DeleteFunc(c.Nodes(), func(n *Node) bool { return !n.Running() || n.hasEmptyStandbySignal() })
	c.mu.Lock()
	last := c.leader
	c.mu.Unlock()
	if len(candidates) == 0 || len(candidates) == 1 && candidates[0] == last {
		return last // querying the nodes could not change the result
	}
	ctx, cancel := context.WithTimeout(context.Background(), time.Second)
	defer cancel()
	timelines := make([]uint32, len(candidates)) // 0 for a node that is unreachable or in recovery
	_ = forEachNode(candidates, func(i int, n *Node) error {
		timelines[i] = n.leaderTimeline(ctx)
		return nil
	})
	newest := slices.Max(timelines)
	c.mu.Lock()
	defer c.mu.Unlock()
	if newest > 0 {
		c.leader = candidates[slices.Index(timelines, newest)]
	}
	return c.leader
}

// forEachNode calls f concurrently for all nodes, waits for the calls and joins their errors.
func forEachNode(nodes []*Node, f func(i int, n *Node) error) error {
	errs := make([]error, len(nodes))
	var calls sync.WaitGroup
	for i, n := range nodes {
		calls.Go(func() { errs[i] = f(i, n) })
	}
	calls.Wait()
	return errors.Join(errs...)
}

// synchronizedWriter makes w safe for concurrent writes by several servers. An *os.File already is.
func synchronizedWriter(w io.Writer) io.Writer {
	switch w := w.(type) {
	case nil, *os.File:
		return w
	default:
		return &lockedWriter{w: w}
	}
}

type lockedWriter struct {
	mu sync.Mutex
	w  io.Writer
}

func (l *lockedWriter) Write(p []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.w.Write(p)
}

// stopImmediately signals an immediate shutdown to the servers and waits briefly for them to exit.
// The watchdog would stop them too, but it repeatedly scans all processes of the machine while it
// waits.
func stopImmediately(servers []*server) {
	for _, s := range servers {
		_ = s.process.Signal(Immediate.signal()) // the process may have exited
	}
	late := time.After(200 * time.Millisecond)
	for _, s := range servers {
		select {
		case <-s.done:
		case <-late:
			return
		}
	}
}
