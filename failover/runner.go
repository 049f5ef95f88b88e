package failover

import (
	"cmp"
	"context"
	"crypto/x509"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/lsnproxy/lsnproxy/election"
	"github.com/lsnproxy/lsnproxy/internal/servers"
	"github.com/lsnproxy/lsnproxy/lsn"
	"github.com/lsnproxy/lsnproxy/topology"
)

// Decider records decrees: *election.Node.
type Decider interface {
	State() *election.State
	Changed() <-chan struct{}
	Decide(ctx context.Context, from, to election.Decree) error
	IsFenced(epoch uint64) bool
	Record(ctx context.Context, f election.Failover) error
	Report(body json.RawMessage) error
	Reports() []election.Report
}

// Options say how to look after a database.
type Options struct {
	Settings
	Nodes []string // host:port

	// User and Password log in to every node, Database is where the record is kept;
	// docs/failover.md tells the rights. NoRecord: there is no record.
	User, Password, Database string
	NoRecord                 bool
	TLS                      *servers.TLS // how connections to the nodes are encrypted; nil: not at all

	// Patroni is where the agents beside the nodes answer, http://host:port by the node's
	// address. Only in mode Observe.
	Patroni map[string]string
	// PatroniCA vouches for their certificates; nil: the system's.
	PatroniCA *x509.CertPool

	// Rejects tells whether a node takes no new connections, and may be waiting for those
	// that it has to end; nil: none does.
	Rejects func(address string) bool
	// Watched is topology.View.ServerAt of the latest View; nil: no watcher runs.
	Watched func(address string) (run int64, ambiguous bool)

	Hooks       Hooks
	HookTimeout time.Duration // 30s

	// Acknowledged tells up to where clients were told that they have committed, on the
	// latest timelines; nil: there are no clients.
	Acknowledged func() []lsn.Position
	// Unplaced tells on which timelines that are over they were told so of commits whose
	// position nobody has learnt; nil: on none.
	Unplaced func() []uint32

	Log *slog.Logger
}

// DefaultTimeout is Settings.Timeout where nothing is said.
const DefaultTimeout = 3 * time.Second

func (o Options) withDefaults() Options {
	o.Timeout = cmp.Or(o.Timeout, DefaultTimeout)
	o.Drain = cmp.Or(o.Drain, 10*time.Second)
	o.Database = cmp.Or(o.Database, "postgres")
	o.HookTimeout = cmp.Or(o.HookTimeout, 30*time.Second)
	if o.Log == nil {
		o.Log = slog.New(slog.DiscardHandler)
	}
	return o
}

// Runner looks at the nodes, tells the coordinator what it sees, and while this proxy
// is the coordinator does what Next says.
type Runner struct {
	o              Options
	login          atomic.Pointer[Login]
	decider        Decider
	probes         atomic.Pointer[[]*probe] // never changed, only replaced: see SetNodes
	conns          connSet
	wake           chan struct{} // one slot: a look has brought something
	switchovers    chan *switchoverRequest
	hooks          hookRunner
	stalls         stallDetector
	standbyMissing atomic.Bool // durability is sync, and the leader does not stream to all others

	// lifecycleMu is held to start, to change the nodes and to close.
	lifecycleMu sync.Mutex
	ctx         context.Context // nil before Start
	cancel      context.CancelFunc
	goroutines  sync.WaitGroup // every goroutine

	status   atomic.Pointer[Status]
	counters counters

	// Of the goroutine that runs.
	epochState
	phase            Phase
	blocked          bool
	why              string
	switchover       *switchoverRequest
	lastEpoch        uint64 // the epoch that this proxy was in when it looked last
	outcome          string // why the last decree with a leader was made
	history          historyWriter
	advisor          advisor
	privileges       privilegeAudit
	wasInMaintenance bool // maintenance was announced when this proxy looked last
}

// epochState is what a coordinator remembers only for itself, of the decree it is at.
type epochState struct {
	epoch    uint64
	fencedAt topology.Instant
	mark     lsn.LSN // see Input.Mark
	recorded bool
	notified map[string]bool
}

// counters are for metrics.
type counters struct {
	steps, failures, changes atomic.Uint64
}

// Status is what the runner is at, for people.
type Status struct {
	Coordinates bool
	Phase       Phase
	Blocked     bool
	Why         string
	Remedy      string // what to do if it is blocked
	Change      *Change
	Nodes       []Node

	Forecast    Forecast // by what this proxy sees, coordinator or not
	Concerns    []Concern
	Maintenance time.Time // until when it was announced; zero: it was not
}

// Stat is a snapshot for metrics. Counters grow from 0 at New.
type Stat struct {
	Status
	Steps    uint64 // things done to nodes or decided
	Failures uint64 // of them
	Changes  uint64 // of leader that this proxy has published
}

// New makes a Runner that does nothing before Start.
func New(decider Decider, o Options) *Runner {
	r := &Runner{o: o.withDefaults(), decider: decider, wake: make(chan struct{}, 1), switchovers: make(chan *switchoverRequest)}
	r.SetLogin(Login{User: o.User, Password: o.Password, TLS: o.TLS})
	r.probes.Store(new([]*probe))
	r.SetNodes(o.Nodes, o.Patroni)
	r.hooks = hookRunner{commands: r.o.Hooks, timeout: r.o.HookTimeout, log: r.o.Log}
	r.history.r, r.history.wake = r, make(chan struct{}, 1)
	r.stalls.maxGap = r.o.Timeout / 2
	r.status.Store(&Status{Phase: Steady})
	return r
}

// Start begins. It returns at once and must be called at most once.
func (r *Runner) Start() {
	r.lifecycleMu.Lock()
	defer r.lifecycleMu.Unlock()
	ctx, cancel := context.WithCancel(context.Background())
	r.ctx, r.cancel = ctx, cancel
	// A goroutine for each node, one that notices standstills, one that keeps the record, one
	// that looks whether rights are missing and one that decides; Close ends them and waits.
	r.goroutines.Go(func() { r.stalls.run(ctx) })
	r.goroutines.Go(func() { r.history.run(ctx) })
	if r.o.Mode == Promote {
		r.goroutines.Go(func() { r.auditLoop(ctx) })
	}
	for _, p := range r.allProbes() {
		r.startProbe(p)
	}
	r.goroutines.Go(func() { r.run(ctx) })
	r.goroutines.Go(func() { r.closeRejectingLoop(ctx) })
}

// Close ends everything that Start began, and returns when it is gone. What the
// runner was doing may be half done; the next coordinator goes on with it.
func (r *Runner) Close() {
	r.lifecycleMu.Lock()
	defer r.lifecycleMu.Unlock()
	r.cancel()
	r.goroutines.Wait()
	r.hooks.wait()
}

// Status tells what the runner is at.
func (r *Runner) Status() *Status { return r.status.Load() }

// Stat returns a snapshot.
func (r *Runner) Stat() Stat {
	return Stat{
		Status: *r.status.Load(),
		Steps:  r.counters.steps.Load(), Failures: r.counters.failures.Load(), Changes: r.counters.changes.Load(),
	}
}

// interval is the pause between looks while nothing is going on, urgent while
// something is.
func (r *Runner) interval() time.Duration { return r.o.Timeout / 6 }

const fastInterval = 20 * time.Millisecond

func (r *Runner) run(ctx context.Context) {
	for ctx.Err() == nil {
		changed := r.decider.Changed()
		pause := r.runOnce(ctx)
		timer := time.NewTimer(pause)
		select {
		case <-ctx.Done():
		case <-changed:
		case <-r.wake:
		case <-timer.C:
		case a := <-r.switchovers:
			r.startSwitchover(a)
		}
		timer.Stop()
	}
	r.finishSwitchover(errors.New("this proxy is shutting down"))
}

// runOnce makes one decision and carries it out. It returns how long to wait at most.
func (r *Runner) runOnce(ctx context.Context) time.Duration {
	state := r.decider.State()
	in, err := r.buildInput(state)
	if err != nil {
		r.publishStatus(state, nil, Step{Phase: Steady, Blocked: true, Why: err.Error()})
		return r.interval()
	}
	r.advisor.update(r.privileges.applyTo(*in), r.interval())
	r.logMaintenanceChange(in.Maintenance, state.Maintenance.Until)
	r.sendReport(in.Sights[0])
	r.checkSwitchoverOutcome(state, in.Decree)
	if !state.Coordinates {
		r.epochState = epochState{}
		r.setPollingRate(Step{Phase: Steady})
		r.publishStatus(state, in, Step{Phase: Steady, Why: "another proxy coordinates"})
		return r.interval()
	}
	step := Next(*in)
	r.publishStatus(state, in, step)
	r.advisor.logLastingProblems(in, r.o.Log.Warn)
	r.setPollingRate(step)
	r.notifyHooks(step, in)
	if step.Do == Wait {
		if step.Phase == Steady {
			r.amendLostBytes(ctx, state, in)
			r.history.submitIfDue(in, state.Failovers)
		}
		if step.isIdle() {
			return r.interval()
		}
		return fastInterval
	}
	r.counters.steps.Add(1)
	if err := r.executeStep(ctx, state, in, step); err != nil && ctx.Err() == nil {
		r.counters.failures.Add(1)
		r.o.Log.Warn("failover: "+step.Do.String()+" failed", "node", step.Node, "error", err)
		return fastInterval
	}
	return 0
}

// setPollingRate has the nodes looked at often while something is going on.
func (r *Runner) setPollingRate(s Step) {
	for _, p := range r.allProbes() {
		on := !s.isIdle()
		if p.fastPolling.Swap(on) != on && on {
			p.requestCheck()
		}
	}
}

// buildInput gathers what Next decides from.
func (r *Runner) buildInput(state *election.State) (*Input, error) {
	d := Decree{Epoch: state.Decree.Epoch, System: state.Decree.SystemID, Leader: state.Decree.Leader, Timeline: state.Decree.Timeline}
	if len(state.Decree.Plan) > 0 {
		d.Change = new(Change)
		if err := json.Unmarshal(state.Decree.Plan, d.Change); err != nil {
			return nil, fmt.Errorf("the plan in the decree cannot be read: %w", err)
		}
	}
	now := topology.Now()
	if r.epoch != d.Epoch {
		r.epochState = epochState{epoch: d.Epoch}
		for _, p := range r.allProbes() {
			p.clearRefusals()
		}
	}
	if r.lastEpoch != d.Epoch { // memory is emptied again and again where nobody coordinates
		r.lastEpoch = d.Epoch
		if p := r.probeFor(d.Leader); p != nil {
			p.resetSilence()
		}
	}
	fenced := r.decider.IsFenced(d.Epoch)
	if fenced && r.fencedAt == 0 {
		r.fencedAt = now
	}
	in := &Input{
		Settings: r.o.Settings, Now: now, Wall: time.Now().UnixMilli(),
		Decree: d, Fenced: fenced, Since: r.fencedAt, Voters: len(state.Voters),
		Mark: r.mark, Recorded: r.recorded, Maintenance: inMaintenance(state),
	}
	for _, p := range r.allProbes() {
		in.Nodes = append(in.Nodes, p.snapshot())
	}
	in.Nodes = d.dedupNodes(in.Nodes)
	own := r.leaderSight(&d, now)
	if r.o.Acknowledged != nil {
		own.Acked = r.o.Acknowledged()
	}
	if r.o.Unplaced != nil {
		own.Unplaced = r.o.Unplaced()
	}
	in.Sights, in.Acked, in.Unplaced = append(in.Sights, own), slices.Clone(own.Acked), slices.Clone(own.Unplaced)
	r.addPeerReports(in, state.Self.ID)
	if r.switchover != nil && r.switchover.epoch == d.Epoch {
		in.Wish = &r.switchover.wish
	}
	return in, nil
}

// leaderSight is what this proxy sees of the leader, or of the one that is to be replaced.
func (r *Runner) leaderSight(d *Decree, now topology.Instant) Sight {
	leader := d.Leader
	if leader == "" && d.Change != nil {
		leader = d.Change.Old
	}
	for _, p := range r.allProbes() {
		if p.address == leader {
			return p.leaderSight(d.Timeline, now, r.stalls.tick(now), r.interval())
		}
	}
	return Sight{Leader: leader}
}

// addPeerReports adds what the other voters report.
func (r *Runner) addPeerReports(in *Input, self string) {
	for _, other := range r.decider.Reports() {
		age := time.Since(other.At)
		var said Sight
		if other.Member == self && other.Votes || json.Unmarshal(other.Body, &said) != nil { // who coordinates votes
			continue
		}
		in.Acked, in.Unplaced = append(in.Acked, said.Acked...), append(in.Unplaced, said.Unplaced...)
		if !other.Votes || age > r.o.Timeout {
			continue
		}
		if said.Silent > 0 {
			said.Silent += age
		}
		in.Sights = append(in.Sights, said)
	}
}

// sendReport tells the coordinator what this proxy sees.
func (r *Runner) sendReport(s Sight) {
	text, err := json.Marshal(s)
	if err == nil {
		err = r.decider.Report(text)
	}
	if err != nil {
		r.o.Log.Warn("failover: what this proxy sees cannot be reported", "error", err)
	}
}

// publishStatus publishes and logs what the runner is at, a line for each phase.
func (r *Runner) publishStatus(state *election.State, in *Input, s Step) {
	now := &Status{
		Coordinates: state.Coordinates, Phase: s.Phase, Blocked: s.Blocked, Why: s.Why,
		Forecast: r.advisor.Forecast, Concerns: r.advisor.Concerns,
	}
	if in != nil {
		now.Remedy, now.Change, now.Nodes = in.remedyFor(s), in.Decree.Change, in.Nodes
	}
	if inMaintenance(state) {
		now.Maintenance = state.Maintenance.Until
	}
	r.status.Store(now)
	if s.Phase == r.phase && s.Blocked == r.blocked && (s.Why == r.why || !s.Blocked) {
		return
	}
	level := slog.LevelInfo
	if s.Blocked || s.Phase == Suspect {
		level = slog.LevelWarn
	}
	if state.Coordinates && (s.Phase != Steady || r.phase != "") {
		args := []any{"phase", string(s.Phase), "blocked", s.Blocked, "node", s.Node, "why", s.Why}
		if now.Remedy != "" {
			args = append(args, "remedy", now.Remedy)
		}
		r.o.Log.Log(context.Background(), level, "failover", args...)
	}
	r.phase, r.blocked, r.why = s.Phase, s.Blocked, s.Why
}
