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
	"github.com/lsnproxy/lsnproxy/internal/agentproto"
	"github.com/lsnproxy/lsnproxy/internal/servers"
	"github.com/lsnproxy/lsnproxy/lsn"
	"github.com/lsnproxy/lsnproxy/topology"
)

// Decider stores the leader record and exchanges reports among the proxies. It is implemented by
// *election.Node.
type Decider interface {
	State() *election.State
	Changed() <-chan struct{}
	Decide(ctx context.Context, from, to election.Decree) error
	IsFenced(epoch uint64) bool
	Record(ctx context.Context, f election.Failover) error
	Report(body json.RawMessage) error
	Reports() []election.Report
}

// Options configure a Runner.
type Options struct {
	Settings
	Nodes []string // host:port

	// User and Password are used on every node; docs/privileges.md lists the required privileges.
	// Database holds the history tables. NoRecord disables writing them.
	User, Password, Database string
	NoRecord                 bool
	TLS                      *servers.TLS // TLS settings for connections to the nodes; nil disables TLS

	// Patroni maps a node's address to the base URL of its Patroni agent, such as http://host:port.
	// It is used only in mode Observe.
	Patroni map[string]string
	// PatroniCA holds the CAs for the agents' certificates. If it is nil, the system's CAs are
	// used.
	PatroniCA *x509.CertPool
	// NoLoadBalance, if not nil, is called with all nodes that have the Patroni tag noloadbalance,
	// whenever that list may have changed. Calls do not overlap.
	NoLoadBalance func(addresses []string)

	// Rejects reports whether a node rejects new connections, as a server does during a smart
	// shutdown. The function may be nil.
	Rejects func(address string) bool
	// Watched returns the start time of the server that the replication lag monitor (package
	// lagwatch) currently sees at an address, and whether the monitor sees several servers there.
	// The function is nil if no monitor runs.
	Watched func(address string) (run int64, ambiguous bool)

	// MayBeLeaderCopy is the method of that name on the monitor's latest View. It may be nil.
	MayBeLeaderCopy func(address string, run int64, timeline uint32) bool

	// Priority returns the promotion priority of the node at an address, or NeverPromote. It is called
	// for each decision, so the result may change. If it is nil, all nodes have the same priority.
	Priority func(address string) int

	Hooks       Hooks
	HookTimeout time.Duration // default 30 seconds

	// RememberedSystem and RememberedTimeline are those of the leader before this proxy's restart, or 0.
	RememberedSystem   uint64
	RememberedTimeline uint32

	// Acknowledged returns, for each recent timeline, the highest position of a commit acknowledged
	// to a client. It may be nil.
	Acknowledged func() []lsn.Position
	// Unplaced returns the past timelines that have acknowledged commits with an unknown LSN. It
	// may be nil.
	Unplaced func() []uint32
	// Observed returns the node in the View of package lagwatch, or zero. That package checks a restarted
	// server sooner than the Runner may. Observed may be nil.
	Observed func(address string) topology.Node
	// Resample asks that package for a new sample of the node. It must not block, and may be nil.
	Resample func(address string)

	Log *slog.Logger
}

// DefaultTimeout is the default of Settings.Timeout.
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

// Runner runs health checks on the nodes and reports the leader's state to the coordinator. While
// this proxy is the coordinator, it also plans and executes failovers and switchovers. Its exported
// methods are safe for concurrent use.
type Runner struct {
	tagsMu sync.Mutex // serializes the calls of Options.NoLoadBalance

	o              Options
	login          atomic.Pointer[Login]
	decider        Decider
	probes         atomic.Pointer[[]*probe] // SetNodes replaces the slice; it is never modified
	conns          connSet
	wake           chan struct{} // signals a new health check result; has capacity 1
	switchovers    chan *switchoverRequest
	commands       chan func(context.Context) // operator commands that run on the main goroutine
	hooks          hookRunner
	agents         agentRegistry
	stalls         stallDetector
	standbyMissing atomic.Bool // durability is sync, and some follower is not streaming

	// lifecycleMu serializes Start, SetNodes and Close.
	lifecycleMu sync.Mutex
	ctx         context.Context // nil before Start
	cancel      context.CancelFunc
	goroutines  sync.WaitGroup // all goroutines that Close waits for

	status   atomic.Pointer[Status]
	counters counters

	// The remaining fields are used only by the main goroutine, unless their type's documentation
	// says otherwise.
	epochState
	phase            Phase
	blocked          bool
	why              string
	switchover       *switchoverRequest
	lastEpoch        uint64 // the epoch at the previous iteration
	outcome          string // the reason given for the last change of the recorded leader
	history          historyWriter
	fenceHook        fenceHookRun
	advisor          advisor
	transfer         transferTimer
	privileges       privilegeAudit
	wasInMaintenance bool             // a maintenance window was open at the previous iteration
	windowSeen       topology.Instant // see Input.windowSeen
	syncStoreFailed  bool             // the last attempt to store the synchronous set failed
}

// epochState is the coordinator's local, unreplicated state for the current epoch.
type epochState struct {
	epoch    uint64
	fencedAt topology.Instant
	mark     lsn.LSN // the former leader's flush LSN after all proxies stopped writing; 0 until known
	recorded bool
	notified map[string]bool
	atLoss   *Change // see Input.atLoss

	requests     PromotionRequests
	requestsTerm uint64 // the Raft term in which requests was last reset
}

// counters holds the event counts that Runner.Stat reports as metrics.
type counters struct {
	steps, failures, changes atomic.Uint64
}

// Status describes the Runner's current state for operators.
type Status struct {
	Coordinates bool
	Phase       Phase
	Blocked     bool
	Why         string
	Remedy      string // the suggested action if Blocked is set, or if the phase can last
	Change      *Change
	Nodes       []Node

	Forecast    Forecast // predicted outcome of a failover, based on this proxy's own health checks
	Concerns    []Concern
	Maintenance time.Time // end of the maintenance window; zero if there is none
	Limited     bool      // Settings.Limit would delay the next automatic failover
}

// Stat is a snapshot of a Runner's status and counters, for metrics. The counters start at 0 when
// the Runner is created.
type Stat struct {
	Status
	Steps    uint64 // actions executed, including updates of the leader record
	Failures uint64 // steps that failed
	Changes  uint64 // leader changes that this proxy has published
}

// New returns a Runner, which is idle until Start is called.
func New(decider Decider, o Options) *Runner {
	r := &Runner{o: o.withDefaults(), decider: decider, wake: make(chan struct{}, 1), switchovers: make(chan *switchoverRequest)}
	r.commands = make(chan func(context.Context))
	r.SetLogin(Login{User: o.User, Password: o.Password, TLS: o.TLS})
	r.probes.Store(new([]*probe))
	r.SetNodes(o.Nodes, o.Patroni)
	r.hooks = hookRunner{commands: r.o.Hooks, timeout: r.o.HookTimeout, log: r.o.Log}
	r.history.r, r.history.wake = r, make(chan struct{}, 1)
	r.stalls.maxGap = r.o.Timeout / 2
	r.status.Store(&Status{Phase: Steady})
	return r
}

// Start starts the Runner's goroutines and returns. It must be called at most once.
func (r *Runner) Start() {
	r.lifecycleMu.Lock()
	defer r.lifecycleMu.Unlock()
	ctx, cancel := context.WithCancel(context.Background())
	r.ctx, r.cancel = ctx, cancel
	// Close cancels ctx and waits for all of these goroutines.
	r.goroutines.Go(func() { r.stalls.run(ctx) })
	r.goroutines.Go(func() { r.history.run(ctx) })
	if r.o.Mode == Promote {
		r.goroutines.Go(func() { r.checkPrivilegesLoop(ctx) })
	}
	for _, p := range r.allProbes() {
		r.startProbe(p)
	}
	r.goroutines.Go(func() { r.run(ctx) })
	r.goroutines.Go(func() { r.closeConnsToRejectingNodes(ctx) })
}

// Close calls Stop, and also waits for the suspect and rejoin hooks.
func (r *Runner) Close() {
	r.Stop()
	r.hooks.notifications.Wait()
}

// Stop stops the Runner, and waits for its goroutines and for the hooks that the plan waits for. The proxy should
// then leave the election at once, so that the next coordinator can begin a leader change or continue an unfinished one.
func (r *Runner) Stop() {
	r.lifecycleMu.Lock()
	defer r.lifecycleMu.Unlock()
	if r.cancel != nil { // Start was called
		r.cancel()
	}
	r.goroutines.Wait()
	r.hooks.running.Wait()
}

// Status returns the latest status. The caller must not modify it.
func (r *Runner) Status() *Status { return r.status.Load() }

// Stat returns the status and the counters.
func (r *Runner) Stat() Stat {
	return Stat{
		Status: *r.status.Load(),
		Steps:  r.counters.steps.Load(), Failures: r.counters.failures.Load(), Changes: r.counters.changes.Load(),
	}
}

// checkInterval returns the time between health checks in the steady state. During a leader change
// fastInterval applies. Each check of the leader can renew its agent's lease.
func (r *Runner) checkInterval() time.Duration { return agentproto.LeasePace(r.o.Timeout) / 6 }

const fastInterval = 20 * time.Millisecond

func (r *Runner) run(ctx context.Context) {
	for ctx.Err() == nil {
		changed := r.decider.Changed()
		pause := r.planAndExecuteStep(ctx)
		timer := time.NewTimer(pause)
		select {
		case <-ctx.Done():
		case <-changed:
		case <-r.wake:
		case <-timer.C:
		case a := <-r.switchovers:
			r.startSwitchover(a)
		case command := <-r.commands:
			command(ctx)
		}
		timer.Stop()
	}
	r.finishSwitchover(errors.New("this proxy is shutting down"))
}

// wakeMainLoop makes the main goroutine plan the next action from the latest health checks and
// requests of agents.
func (r *Runner) wakeMainLoop() {
	select {
	case r.wake <- struct{}{}:
	default:
	}
}

// planAndExecuteStep plans one step and executes it. It returns the longest time to wait before the next call.
func (r *Runner) planAndExecuteStep(ctx context.Context) time.Duration {
	state := r.decider.State()
	in, err := r.buildPlannerInput(state)
	if err != nil {
		r.publishStatus(state, nil, Step{Phase: Steady, Blocked: true, Why: err.Error()})
		return r.checkInterval()
	}
	r.advisor.updateForecastAndWarnings(r.privileges.markUnauthorizedActions(*in), r.checkInterval())
	r.logMaintenanceChange(in.Maintenance, state.Maintenance.Until)
	r.sendReport(in.Sights[0])
	r.checkSwitchoverOutcome(state, in)
	if !state.Coordinates {
		r.epochState, r.transfer = epochState{}, transferTimer{}
		r.setPollingRate(Step{Phase: Steady})
		r.publishStatus(state, in, Step{Phase: Steady, Why: "another proxy is the coordinator"})
		return r.checkInterval()
	}
	r.updateStoredSync(ctx, in)
	r.transferRoleIfCutOff(in)
	step := Next(r.withSwitchoverRequest(*in))
	r.publishStatus(state, in, step)
	r.advisor.logPersistentProblems(in, r.o.Log.Warn)
	r.setPollingRate(step)
	r.notifyHooks(step, in)
	if step.Do == Wait {
		if step.needsSample && r.o.Resample != nil {
			r.o.Resample(step.Node)
		}
		if step.Phase == Steady {
			r.updateLostWALEstimates(ctx, state, in)
			r.history.submitUpdateIfDue(in, r.decider.State().Failovers) // includes the entries just revised
		}
		if step.isIdle() {
			return r.checkInterval()
		}
		return fastInterval
	}
	r.counters.steps.Add(1)
	if err := r.executeStep(ctx, state, in, step); err != nil && ctx.Err() == nil {
		r.logFailedStep(step, err)
		return fastInterval
	}
	return 0
}

func (r *Runner) logFailedStep(s Step, err error) {
	r.counters.failures.Add(1)
	r.o.Log.Warn("failover: "+s.Do.String()+" failed", "node", s.Node, "error", err)
}

// setPollingRate makes the health checks of all nodes run at the fast interval, unless the planned
// action is only an idle wait.
func (r *Runner) setPollingRate(s Step) {
	for _, p := range r.allProbes() {
		on := !s.isIdle() || r.agents.isResuming(p.address, r.o.Timeout)
		if p.fastPolling.Swap(on) != on && on {
			p.requestHealthCheck()
		}
	}
}

func decodeDecree(record election.Decree) (Decree, error) {
	d := Decree{Epoch: record.Epoch, System: record.SystemID, Leader: record.Leader, Timeline: record.Timeline}
	if len(record.Plan) > 0 {
		d.Change = new(Change)
		if err := json.Unmarshal(record.Plan, d.Change); err != nil {
			return d, fmt.Errorf("could not decode the plan in the decree: %w", err)
		}
	}
	return d, nil
}

// buildPlannerInput collects the leader record, the node states and the proxies' reports from which the
// next action is planned.
func (r *Runner) buildPlannerInput(state *election.State) (*Input, error) {
	d, err := decodeDecree(state.Decree)
	if err != nil {
		return nil, err
	}
	now := topology.Now()
	if r.epoch != d.Epoch {
		r.epochState = epochState{epoch: d.Epoch}
		for _, p := range r.allProbes() {
			p.clearFailedActions()
		}
	}
	// Detect a new epoch with r.lastEpoch. r.epoch cannot be used, because it is reset in every
	// iteration on a proxy that is not the coordinator.
	if r.lastEpoch != d.Epoch {
		r.lastEpoch = d.Epoch
		if p := r.probeFor(d.Leader); p != nil {
			p.resetUnreachableTimer()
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
		remembered: clusterTimeline{r.o.RememberedSystem, r.o.RememberedTimeline},
	}
	if in.Maintenance {
		r.windowSeen = now
	}
	in.windowSeen = r.windowSeen
	in.Nodes = d.dedupNodes(r.snapshotNodes())
	r.assignPriorities(in.Nodes)
	in.History, in.FenceHook, in.Requests = state.Failovers, r.pollFenceHook(&d, state.Coordinates), r.trackPromotionRequests(state, &d)
	in.loadServerRecords(state)
	own := r.buildLeaderReport(&d, now)
	own.Reaches = r.listReachableNodes()
	own.HonorsDead = true
	if r.o.Acknowledged != nil {
		own.Acked = r.o.Acknowledged()
	}
	for i := range in.Nodes {
		if n := &in.Nodes[i]; r.o.Observed != nil {
			seen := r.o.Observed(n.Address)
			n.Regressed, n.WasAhead = n.Regressed || seen.Regressed && !n.Follower, seen.WasAhead
			if seen.Run == n.Identity.Run && seen.Commits != 0 {
				n.commits, n.commitsSeen = seen.Commits, seen.Sampled
			}
		}
	}
	in.markSplitRecords()
	if r.o.Unplaced != nil {
		own.Unplaced = r.o.Unplaced()
	}
	in.Sights, in.Acked, in.Unplaced = append(in.Sights, own), slices.Clone(own.Acked), slices.Clone(own.Unplaced)
	r.addPeerReports(in, state.Self.ID)
	r.atLoss = in.trackLoss(r.atLoss)
	in.atLoss = r.atLoss
	r.agents.updateInput(in, state.Decree)
	return in, nil
}

// buildLeaderReport returns this proxy's report on the recorded leader or, during a leader change, on the
// former leader.
func (r *Runner) buildLeaderReport(d *Decree, now topology.Instant) Sight {
	leader := d.Leader
	if leader == "" && d.Change != nil {
		leader = d.Change.Old
	}
	for _, p := range r.allProbes() {
		if p.address == leader {
			return p.buildLeaderReport(clusterTimeline{d.System, d.Timeline}, now, r.stalls.recordTick(now), r.checkInterval())
		}
	}
	return Sight{Leader: leader}
}

// addPeerReports adds the other proxies' reports to the planner's input. Acknowledged commits are
// taken from all reports, but observations of the leader only from recent reports of voters.
func (r *Runner) addPeerReports(in *Input, self string) {
	for _, other := range r.decider.Reports() {
		age := time.Since(other.At)
		var sight Sight
		// Skip this process's own report. A non-voting report with the same proxy ID is kept: it
		// comes from the old process that this one has replaced.
		if other.Member == self && other.Votes || json.Unmarshal(other.Body, &sight) != nil {
			continue
		}
		acked := slices.DeleteFunc(slices.Clone(sight.Acked), func(p lsn.Position) bool { return in.wasNeverFlushed(p, age) })
		in.Acked, in.Unplaced = append(in.Acked, acked...), append(in.Unplaced, sight.Unplaced...)
		if !other.Votes || age > r.o.Timeout {
			continue
		}
		if sight.Silent > 0 {
			sight.Silent += age
		}
		sight.member = other.Member
		in.Sights = append(in.Sights, sight)
	}
}

// sendReport sends this proxy's report to the coordinator.
func (r *Runner) sendReport(s Sight) {
	text, err := json.Marshal(s)
	if err == nil {
		err = r.decider.Report(text)
	}
	if err != nil {
		r.o.Log.Warn("failover: could not send this proxy's report to the coordinator", "error", err)
	}
}

// publishStatus stores the new Status. On the coordinator it logs a line when the phase or the
// reason for blocking changes.
func (r *Runner) publishStatus(state *election.State, in *Input, s Step) {
	status := &Status{
		Coordinates: state.Coordinates, Phase: s.Phase, Blocked: s.Blocked, Why: s.Why,
		Forecast: r.advisor.Forecast, Concerns: r.advisor.Concerns,
	}
	if in != nil {
		status.Remedy, status.Change, status.Nodes = in.adviseOnBlockedStep(s), in.Decree.Change, in.Nodes
		status.Concerns = slices.Concat(status.Concerns, findAgentConcerns(in.Nodes), r.privileges.warnOfRefusedLogins())
		status.Limited = in.isLimitReached()
	}
	if inMaintenance(state) {
		status.Maintenance = state.Maintenance.Until
	}
	r.status.Store(status)
	if s.Phase == r.phase && s.Blocked == r.blocked && (s.Why == r.why || !s.Blocked) {
		return
	}
	level := slog.LevelInfo
	if s.Blocked || s.Phase == Suspect || s.Phase == Stalled || s.Phase == Postponed {
		level = slog.LevelWarn
	}
	if state.Coordinates && (s.Phase != Steady || r.phase != "") {
		args := []any{"phase", string(s.Phase), "blocked", s.Blocked, "node", s.Node, "why", s.Why}
		if status.Remedy != "" {
			args = append(args, "remedy", status.Remedy)
		}
		r.o.Log.Log(context.Background(), level, "failover", args...)
	}
	r.phase, r.blocked, r.why = s.Phase, s.Blocked, s.Why
}
