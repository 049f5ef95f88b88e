package agent

import (
	"context"
	"crypto/tls"
	"fmt"
	"log/slog"
	"os"
	"os/exec"
	"path/filepath"
	"sync"
	"sync/atomic"
	"time"

	"github.com/lsnproxy/lsnproxy/internal/pgops"
	rejoiner "github.com/lsnproxy/lsnproxy/internal/rejoin"
)

// Options configure an agent. configs/agent.yaml explains the corresponding keys.
type Options struct {
	Node         string   // the server's address in the proxies' configuration
	Data         string   // the server's data directory
	Bin          string   // directory of PostgreSQL's programs; "" means PATH
	ServerConfig string   // the server's configuration file; "" means that it is searched for
	Connection   string   // connection string for all servers, without host and port
	StartCommand []string // starts the server; if it is empty, pg_ctl is used

	Proxies []string    // base URLs of the proxies' HTTP ports
	Token   string      // the proxies' http_token
	TLS     *tls.Config // for proxies with HTTPS; nil trusts the system's CAs
	// ReloadToken, if not nil, returns the token as it is configured now. It is called when a proxy
	// does not accept the token.
	ReloadToken func() (string, error)

	Log *slog.Logger
	// Alive, if not nil, is called repeatedly for as long as the agent can fence the server.
	Alive func()

	// NoSync and Command are as in rejoin.Rejoin. They are meant for the demo and for tests.
	NoSync  bool
	Command func(program string, args ...string) *exec.Cmd
}

// agent is a running agent.
type agent struct {
	Options
	conninfo pgops.Conninfo
	started  time.Time
	replaced atomic.Bool // like nodeRecord.Replaced, which cannot always be written

	mu      sync.Mutex
	state   state
	changed chan struct{} // closed and replaced when state changes in a way that calls for action
}

// Run runs an agent until ctx ends. It leaves a healthy server running.
func Run(ctx context.Context, o Options) error {
	a, err := newAgent(o)
	if err != nil {
		return err
	}
	lock, err := lockDataDir(a.Data)
	if err != nil {
		return err
	}
	defer lock.Close()
	a.Log.Info("agent started", "node", a.Node, "data", a.Data)
	a.observeServer()
	// The guard lets a restarted agent fence its server even if no proxy is reachable.
	if g, ok := readGuard(a.Data, a.Node); ok {
		s := &a.state
		s.active, s.timeout, s.others, s.linkGuard = true, g.Timeout, g.Others, g.isLink
		if g.Dormant {
			s.foreignWALOn, s.foreignWALProblem = g.Timeline, "the last self-test has failed: "+rejoiner.ErrForeignWAL.Error()
		}
		s.verified = (s.server.pid != 0 || s.server.writable) && a.wasVerifiedBefore()
	} else if a.state.server.becomesLeader { // it must be fenced before it accepts a login
		a.state.verified = a.wasVerifiedBefore()
	}
	a.state.verified = a.state.verified && !a.state.server.isProcessOne()
	repairs := a.newRepairer()
	var all sync.WaitGroup
	for _, url := range a.Proxies {
		all.Go(func() { a.pollProxy(ctx, url) })
	}
	all.Go(func() { a.runObserver(ctx) })
	all.Go(func() { a.runFence(ctx) })
	all.Go(func() { a.runProver(ctx) })
	all.Go(func() { a.runServerLeaseReader(ctx) })
	all.Go(func() { a.runFollowerLeaseReader(ctx) })
	all.Go(func() { repairs.run(ctx) })
	all.Go(func() { a.runSelfTests(ctx) })
	all.Go(func() { a.runOtherServerChecks(ctx) })
	all.Go(func() { a.runWALWaitChecks(ctx) })
	all.Go(func() { a.runArchiveChecks(ctx) })
	all.Go(func() { a.runArchiver(ctx) })
	all.Go(func() { a.runArchiveCommands(ctx) })
	all.Wait()
	return repairs.prepareForExit(context.WithoutCancel(ctx))
}

func newAgent(o Options) (*agent, error) {
	if o.Log == nil {
		o.Log = slog.New(slog.DiscardHandler)
	}
	a := &agent{Options: o, started: time.Now(), changed: make(chan struct{})}
	var err error
	if a.conninfo, err = pgops.ParseConninfo(o.Connection); err != nil {
		return nil, fmt.Errorf("invalid connection string: %w", err)
	}
	if a.conninfo.Get("dbname") == "" {
		a.conninfo = append(a.conninfo, pgops.Keyword{Name: "dbname", Value: "postgres"})
	}
	if a.Data, err = filepath.Abs(o.Data); err == nil {
		a.Data, err = filepath.EvalSymlinks(a.Data)
	}
	if err == nil {
		_, err = os.ReadDir(a.Data)
	}
	if err != nil {
		return nil, fmt.Errorf("could not open the data directory: %w", err)
	}
	a.state.timeout = defaultTimeout
	return a, nil
}

// snapshot returns a copy of the state, and a channel that is closed at its next important change.
func (a *agent) snapshot() (state, <-chan struct{}) {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.state, a.changed
}

// update changes the state. If change returns true, it wakes all goroutines.
func (a *agent) update(change func(s *state) (wake bool)) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if change(&a.state) {
		close(a.changed)
		a.changed = make(chan struct{})
	}
}

// sleep waits until d has passed, changed is closed or ctx ends.
func sleep(ctx context.Context, d time.Duration, changed <-chan struct{}) {
	timer := time.NewTimer(d)
	defer timer.Stop()
	select {
	case <-ctx.Done():
	case <-changed:
	case <-timer.C:
	}
}

// lockFileInterval is how often the observer reads a leader's postmaster.pid. pg_ctl restart begins
// the start 100 ms after the shutdown at the earliest, and the guard must be gone by then.
const lockFileInterval = 20 * time.Millisecond

func (a *agent) runObserver(ctx context.Context) {
	for ctx.Err() == nil {
		s, _ := a.snapshot()
		interval := s.pollInterval() / 2
		if s.active && s.server.pid != 0 && s.server.pid == s.leaderPID {
			sleep(ctx, min(interval, lockFileInterval), nil)
			if s.server.ready && time.Since(s.serverReadAt) < interval && isLockFileReady(a.Data) {
				continue
			}
		} else {
			sleep(ctx, interval, nil)
		}
		a.observeServer()
	}
}

// observeServer reads the server's state and stores it.
func (a *agent) observeServer() {
	readAt := time.Now()
	server := readServerState(a.Data)
	g, _ := readGuard(a.Data, a.Node)
	server.noCheckpointOn = g.NoCheckpointOn
	a.update(func(s *state) bool { return s.recordServerState(server, readAt, time.Now()) })
}
