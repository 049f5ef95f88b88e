package readplan

import (
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/lsnproxy/lsnproxy/internal/memory"
	"github.com/lsnproxy/lsnproxy/internal/placement"
	"github.com/lsnproxy/lsnproxy/lsn"
	"github.com/lsnproxy/lsnproxy/route"
	"github.com/lsnproxy/lsnproxy/topology"
)

const ms = topology.Instant(time.Millisecond)

func at(l lsn.LSN) lsn.Position { return lsn.Position{Timeline: 1, LSN: l} }

// world is a scripted cluster with a virtual clock: a leader, node 0, and two followers.
type world struct {
	view     topology.View
	now      topology.Instant
	shared   Shared
	memory   memory.Memory
	affinity Affinity
	policy   placement.Policy

	leader      lsn.LSN    // its latest commit, which a health check reveals
	followers   [2]lsn.LSN // their replay positions, likewise
	silent      bool       // no health check arrives
	noLease     bool
	decoded     lsn.LSN // 0 without a stream
	tableCommit lsn.LSN // the last commit on the read's tables
	free        [3]int
	waits       []WaitKind
}

// newWorld returns a cluster in which every node has been seen at LSN 100, and the proxy is not alone.
func newWorld(level placement.Level) *world {
	w := &world{now: 1000 * ms, memory: memory.New(), leader: 100, followers: [2]lsn.LSN{100, 100}, free: [3]int{1, 1, 1}}
	w.policy = placement.Policy{Level: level, Wait: 100 * time.Millisecond}
	w.view.History.Timeline = 1
	for id := range 3 {
		w.view.Nodes = append(w.view.Nodes, topology.Node{ID: id, Role: topology.RoleFollower, State: topology.Usable, Share: 1})
	}
	w.view.Nodes[0].Role = topology.RoleLeader
	w.sample()
	w.now += 10 * ms
	return w
}

func (w *world) sample() {
	for id, position := range [...]lsn.LSN{w.leader, w.followers[0], w.followers[1]} {
		n := &w.view.Nodes[id]
		if n.Position, n.Commits, n.Sampled = at(position), position, w.now; position >= w.leader {
			n.Fresh = w.now
		}
	}
}

func (w *world) HasWriteLease(int) bool { return !w.noLease }
func (w *world) IsTakingOver() bool     { return false }
func (w *world) Want(lsn.Position)      {}
func (w *world) Load(node int) placement.Load {
	return placement.Load{Free: w.free[node], Oldest: time.Second}
}
func (w *world) IsLeaderFull() bool          { return w.free[0] <= 0 }
func (w *world) HasRoomForOverflow(int) bool { return w.free[0] > 0 }

func (w *world) Stream() (lsn.Position, bool) {
	if w.decoded == 0 {
		return lsn.Position{}, false
	}
	return at(w.decoded), false
}

func (w *world) PositionForTables(need lsn.Position, _ *route.Footprint) (lsn.Position, bool) {
	if w.decoded < need.LSN {
		return need, false
	}
	return at(min(need.LSN, w.tableCommit)), true
}

func (w *world) read() Read {
	return Read{
		Shared: &w.shared, Cluster: w, Pools: w, Memory: &w.memory, Affinity: &w.affinity, Policy: &w.policy,
		Options: Options{LeaderWait: time.Second}, OneStatement: true, Acquires: true,
	}
}

// wait lets a health check of every node arrive, and the rest of the time pass if that does not end the wait.
func (w *world) wait(wait Wait) {
	w.waits = append(w.waits, wait.Kind)
	if w.now++; !w.silent {
		w.sample()
	}
	if wait.Kind == ForLastAccess && w.memory.ResolvePending(&w.view, false) || wait.IsOver(&w.view, w.now) {
		return
	}
	w.now = max(w.now, wait.Until)
}

func (w *world) follow(t *testing.T, next func() Decision) Decision {
	for range 20 {
		if d := next(); d.Action != Await {
			return d
		}
	}
	t.Fatalf("the plan does not end; it has waited for %v", w.waits)
	return Decision{}
}

func (w *world) plan(t *testing.T, r Read) Decision {
	var p Plan
	p.Start(&r, w.now)
	return w.follow(t, func() Decision {
		d := p.Next(&w.view, w.now)
		if d.Action == Await {
			w.wait(p.Wait())
		}
		return d
	})
}

func TestPlan(t *testing.T) {
	const session, auto, strong = placement.LevelSession, placement.LevelAuto, placement.LevelStrong
	unseenCommit := func(w *world, _ *Read) { w.leader = 200 }
	ownCommit := func(w *world, _ *Read) { w.leader = 200; w.memory.RecordCommit(&w.view, at(200)) }
	for _, c := range []struct {
		name   string
		level  placement.Level
		change func(*world, *Read)
		action Action
		why    placement.Why
		waits  []WaitKind
	}{
		{"another session's commit", session, unseenCommit, RunOnFollower, placement.WhyFollowerCaughtUp, nil},
		{"another session's commit", strong, unseenCommit, RunOnLeader, placement.WhyWaitTimeout, []WaitKind{ForLeader, ForFollower}},
		{"a write may follow", session, func(w *world, r *Read) { w.leader, r.MayWriteLater = 200, true }, RunOnLeader, placement.WhyWaitTimeout, []WaitKind{ForLeader, ForFollower}},
		{"the only proxy", auto, func(w *world, _ *Read) { w.view.AloneUntil = w.now + ms }, RunOnFollower, placement.WhyFollowerCaughtUp, nil},
		{"several proxies", auto, func(*world, *Read) {}, RunOnFollower, placement.WhyFollowerCaughtUp, []WaitKind{ForLeader}},
		{"no write lease", auto, func(w *world, _ *Read) { w.view.AloneUntil, w.noLease = w.now+ms, true }, RunOnLeader, placement.WhyTokenUnresolved, []WaitKind{ForLeader}},
		{"a silent leader", strong, func(w *world, _ *Read) { w.silent = true }, RunOnLeader, placement.WhyTokenUnresolved, []WaitKind{ForLeader}},
		{"a follower catches up", session, func(w *world, r *Read) { ownCommit(w, r); w.followers[1] = 200 }, RunOnFollower, placement.WhyWaited, []WaitKind{ForFollower}},
		{"a commit on other tables", session, func(w *world, r *Read) { ownCommit(w, r); w.decoded, w.tableCommit = 200, 50 }, RunOnFollower, placement.WhyFollowerCaughtUp, nil},
		{"the stream lags", session, func(w *world, r *Read) { ownCommit(w, r); w.decoded = 150 }, RunOnLeader, placement.WhyWaitTimeout, []WaitKind{ForStream, ForFollower}},
		{"slow followers", auto, func(w *world, _ *Read) {
			w.policy.ShortWait, w.decoded, w.tableCommit = true, 200, 200
			w.view.Nodes[1].ReplayDelay, w.view.Nodes[2].ReplayDelay = time.Second, time.Second
		}, RunOnLeader, placement.WhyTablesChanged, nil},
		{"the fallback error", session, func(w *world, r *Read) { ownCommit(w, r); w.policy.Spent = placement.FallbackError }, FailForLevel, placement.WhyWaitTimeout, []WaitKind{ForFollower}},
		{"a read-only session", session, func(w *world, r *Read) { ownCommit(w, r); r.FollowersOnly = true }, RunOnFollower, placement.WhyStale, []WaitKind{ForFollower}},
		{"a read-only session without followers", session, func(_ *world, r *Read) { r.FollowersOnly, r.Tried = true, AllBut(0) }, FailNoFollower, placement.WhyNoFollower, []WaitKind{ForAnyFollower}},
		{"leaving a follower", session, func(w *world, r *Read) { w.memory.RecordRead(1, 0, w.now); r.Tried = 1 << 1 }, RunOnFollower, placement.WhyFollowerCaughtUp, []WaitKind{ForLastAccess}},
		{"leaving a silent follower", session, func(w *world, r *Read) { w.memory.RecordRead(1, 0, w.now); r.Tried, w.silent = 1<<1, true }, RunOnLeader, placement.WhyTokenUnresolved, []WaitKind{ForLastAccess}},
		{"returning to a follower", session, func(w *world, r *Read) { w.memory.RecordRead(2, 0, w.now); r.Options.Return = 1 }, RunOnFollower, placement.WhyRebalanced, []WaitKind{ForLastAccess}},
		{"returning from a silent follower", session, func(w *world, r *Read) { w.memory.RecordRead(2, 0, w.now); r.Options.Return, w.silent = 1, true }, RunOnFollower, placement.WhySameFollower, []WaitKind{ForLastAccess}},
		{"a busy follower", session, func(w *world, _ *Read) { w.free[1] = 0 }, RunOnFollower, placement.WhyLessLoaded, nil},
		{"a busy and silent follower", session, func(w *world, _ *Read) { w.memory.RecordRead(1, 0, w.now); w.free[1], w.silent = 0, true }, RunOnFollower, placement.WhySameFollower, []WaitKind{ForLastAccess}},
		{"only busy followers", session, func(w *world, _ *Read) { w.free[1], w.free[2] = 0, 0 }, RunOnLeader, placement.WhyFollowersBusy, nil},
		{"no catalog", session, func(_ *world, r *Read) { r.NoCatalog = true }, RunOnLeader, placement.WhyNoCatalog, nil},
	} {
		w := newWorld(c.level)
		r := w.read()
		c.change(w, &r)
		if d := w.plan(t, r); d.Action != c.action || d.Why != c.why || !slices.Equal(w.waits, c.waits) {
			t.Errorf("%s at %v: action %d, %v, after the waits %v; want %d, %v, %v", c.name, c.level, d.Action, d.Why, w.waits, c.action, c.why, c.waits)
		}
	}
}

// TestPlanKeepsEachGuarantee plans reads in random clusters, and compares the chosen follower with what the level promises. The
// control is the promise of the next level, which some plans must miss.
func TestPlanKeepsEachGuarantee(t *testing.T) {
	levels := []placement.Level{placement.LevelEventual, placement.LevelSession, placement.LevelService, placement.LevelAuto, placement.LevelStrong}
	for i, level := range levels {
		onFollowers, missesNext := 0, 0
		for seed := range uint64(3000) {
			rng := rand.New(rand.NewPCG(seed, 0))
			w, step := newWorld(level), func() lsn.LSN { return lsn.LSN(rng.IntN(2) * 10) }
			own := 100 + step()
			acked := own + step()
			anyProxy := acked
			if rng.IntN(2) == 0 {
				w.view.AloneUntil = w.now + 1000*ms
			} else {
				anyProxy += step()
			}
			w.leader = anyProxy + step()
			w.memory.RecordCommit(&w.view, at(own))
			w.shared.Acked.RecordCommit(at(acked))
			for f := range w.followers {
				w.followers[f], w.free[f+1] = min(w.leader, 100+lsn.LSN(rng.IntN(50))), rng.IntN(3)
			}
			w.decoded, w.tableCommit = lsn.LSN(rng.IntN(2))*min(w.leader, 100+lsn.LSN(rng.IntN(50))), 100+lsn.LSN(rng.IntN(int(w.leader)-99))
			w.policy.ShortWait, w.silent, w.affinity.Seed = rng.IntN(2) == 0, rng.IntN(8) == 0, rng.Uint32()

			d := w.plan(t, w.read())
			if d.Action != RunOnFollower {
				continue
			}
			onFollowers++
			promised, has := []lsn.LSN{0, own, acked, anyProxy, w.leader, 0}, w.followers[d.Node-1]
			if has < min(promised[i], w.tableCommit) || has < d.Required.LSN {
				t.Fatalf("%v, seed %d: node %d has %d, want %d; %+v", level, seed, d.Node, has, min(promised[i], w.tableCommit), d)
			}
			if has < min(promised[i+1], w.tableCommit) {
				missesNext++
			}
		}
		if onFollowers < 1000 || missesNext == 0 && level != placement.LevelStrong {
			t.Errorf("%v: %d reads on followers, of which %d miss the next level's guarantee", level, onFollowers, missesNext)
		}
	}
}

func TestSpeculativeRead(t *testing.T) {
	for name, c := range map[string]struct {
		change func(*world)
		want   Action
	}{
		"no new commit":            {func(*world) {}, RunOnFollower},
		"a new commit":             {func(w *world) { w.leader = 200 }, Discard},
		"a commit on other tables": {func(w *world) { w.leader, w.decoded, w.tableCommit = 200, 200, 50 }, RunOnFollower},
		"a commit on its tables":   {func(w *world) { w.leader, w.decoded, w.tableCommit = 200, 200, 200 }, Discard},
		"a silent leader":          {func(w *world) { w.silent = true }, Discard},
		"another leader":           {func(w *world) { w.view.Epoch++ }, Discard},
	} {
		w, p := newWorld(placement.LevelStrong), new(Plan)
		r := w.read()
		r.Speculation = new(SpeculationBudget)
		p.Start(&r, w.now)
		if d := p.Next(&w.view, w.now); d.Action != RunOnFollower || !d.Speculative {
			t.Fatalf("%s: %+v", name, d)
		}
		c.change(w)
		d := w.follow(t, func() Decision {
			d := p.Confirm(&w.view, w.now, at(100), 0)
			if d.Action == Await {
				w.wait(p.Wait())
			}
			return d
		})
		if d.Action != c.want {
			t.Errorf("%s: action %d, want %d", name, d.Action, c.want)
		}
	}
}

// TestRequeueKeepsOnlyAKnownPosition checks that a guessed position does not outlive the plan that had to confirm it.
func TestRequeueKeepsOnlyAKnownPosition(t *testing.T) {
	for _, guess := range []bool{false, true} {
		w, p := newWorld(placement.LevelStrong), new(Plan)
		r := w.read()
		if guess {
			r.Speculation = new(SpeculationBudget)
		}
		p.Start(&r, w.now)
		if p.Next(&w.view, w.now).Action == Await {
			w.wait(p.Wait())
			p.Next(&w.view, w.now)
		}
		w.now, r = w.now+ms, w.read()
		p.Requeue(&r, w.now)
		if asks := p.Next(&w.view, w.now).Action == Await; asks != guess {
			t.Errorf("after a guess: %t; asks the leader again: %t", guess, asks)
		}
	}
}

func TestPlanAllocatesNothing(t *testing.T) {
	w, p := newWorld(placement.LevelAuto), new(Plan)
	w.policy.ShortWait, w.free[1], w.decoded, w.tableCommit = true, 0, 1000, 1000
	w.waits = make([]WaitKind, 0, 1000)
	allocations := testing.AllocsPerRun(50, func() {
		r := w.read()
		w.now, w.leader = w.now+ms, w.leader+1
		w.followers[1] += w.leader % 2 * 2
		for p.Start(&r, w.now); p.Next(&w.view, w.now).Action == Await; {
			w.wait(p.Wait())
		}
		p.HasLessBusyNode(&w.view, w.now, 1, false)
	})
	if allocations != 0 || len(w.waits) == 0 {
		t.Errorf("%v allocations for each plan, %d waits", allocations, len(w.waits))
	}
}
