package election

import (
	"container/heap"
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
)

// injectFault injects a random fault, schedules its repair, and schedules itself again.
func (w *world) injectFault() {
	if w.healed {
		return
	}
	p := w.proxies[w.IntN(len(w.proxies))]
	long := time.Duration(w.ExpFloat64() * float64(simLease))
	switch w.IntN(11) {
	case 0, 1: // partition the proxies, possibly in one direction only
		part := w.IntN(1 << len(w.proxies))
		both := w.IntN(3) > 0
		for _, a := range w.proxies {
			for _, b := range w.proxies {
				w.cut[[2]int{a.index, b.index}] = part>>a.index&1 == 1 && part>>b.index&1 == 0 || both && part>>a.index&1 == 0 && part>>b.index&1 == 1
			}
		}
		w.after(long, func() { clear(w.cut) })
	case 2: // cut the link from one proxy to another
		o := w.proxies[w.IntN(len(w.proxies))]
		w.cut[[2]int{p.index, o.index}] = true
		w.after(long, func() { clear(w.cut) })
	case 3:
		if p.core != nil && !p.frozen {
			w.crash(p)
		}
	case 4, 5: // freeze a proxy for a while
		p.frozen = true
		w.after(long, func() { p.frozen = false })
	case 6, 7:
		w.takeOver(p)
	case 8:
		if g := p.guest; g != nil {
			g.frozen = true
			w.after(long, func() { g.frozen = false })
		}
	case 9:
		p.diskFull = true
		w.after(long, func() { p.diskFull = false })
	default:
		w.changeClockRate(p)
	}
	w.after(time.Duration(w.ExpFloat64()*float64(simElection)), w.injectFault)
}

// run runs the simulation until the given total of steps or the first violation.
func (w *world) run(steps int) {
	for w.steps < steps && len(w.violations) == 0 {
		w.runNextEvent()
	}
}

func (w *world) runNextEvent() {
	e := heap.Pop(&w.events).(event)
	w.now = max(w.now, e.at)
	e.do()
}

// heal ends all faults and checks liveness: every process must get a write lease within a time that
// suffices for any election and fence.
func (w *world) heal() {
	w.healed, w.crashAfterVote = true, false
	clear(w.cut)
	for _, p := range w.writers() {
		p.frozen = false
	}
	epoch := uint64(0)
	for end := w.now + 30*simLease; w.now < end && len(w.violations) == 0; w.runNextEvent() {
		epoch = 0
		all := true
		for _, p := range w.writers() {
			e, leader := w.validLease(p)
			all = all && (leader != "" && (epoch == 0 || e == epoch) || p.isOrphaned())
			epoch = e
		}
		if all && w.allVotersHaveDisks() {
			return
		}
	}
	if len(w.violations) == 0 {
		var text strings.Builder
		for _, p := range w.proxies {
			if c := p.core; c != nil {
				fmt.Fprintf(&text, "\n%s: %+v lead %s coordinates %v voters %v lease %+v at %v trouble %q", p.id, c.raft.BasicStatus(), c.coordinatorID(), c.isCoordinator(),
					slices.Sorted(maps.Values(c.state.Voters)), c.client.lease, w.clock(p), c.describeElectionProblem())
			}
		}
		w.fail("healed, and not all may write after a long time%s", text.String())
	}
}

// simulate runs the given number of worlds, with consecutive seeds. It returns the violations of
// the first failing world and the total number of steps.
func simulate(t testing.TB, first uint64, worlds, steps int, f injectedBugs) (broken []string, total int) {
	for seed := first; seed < first+uint64(worlds); seed++ {
		w := newWorld(t, seed)
		w.bugs = f
		w.run(steps)
		w.heal()
		total += w.steps
		if testing.Verbose() && seed == first {
			t.Logf("seed %d: %d steps, %v, %+v, epoch %d", seed, w.steps, w.now, w.stat, len(w.decrees))
		}
		if len(w.violations) > 0 {
			return w.violations, total
		}
	}
	return nil, total
}

func TestSimulation(t *testing.T) {
	worlds := pgtest.Size(20, 100)
	if raceEnabled {
		worlds = 3
	}
	broken, steps := simulate(t, 1, worlds, 10_000, injectedBugs{})
	for _, b := range broken {
		t.Error(b)
	}
	t.Logf("%d steps", steps)
}

// The simulation detects each injected bug, which shows that it tests something.
func TestSimulationFindsInjectedBugs(t *testing.T) {
	worlds := 1000
	for name, f := range map[string]injectedBugs{
		"unconfirmed": {skipReadIndex: true}, "hasty": {skipLeaseWait: true}, "forgetful": {dropVotes: true},
		"shared": {mergeGuestLease: true}, "unrecorded confirmations": {forgetConfirmations: true},
		"one voter's report": {trustOneVoter: true}, "unstored messages": {sendUnstored: true},
	} {
		if raceEnabled && !f.skipLeaseWait {
			continue // too slow under the race detector; skipLeaseWait is found quickly
		}
		t.Run(name, func(t *testing.T) {
			broken, steps := simulate(t, 1, worlds, 10_000, f)
			if broken == nil {
				t.Errorf("not found in %d steps", steps)
			} else {
				t.Logf("found after %d steps: %s", steps, broken[0])
			}
		})
	}
}

// A seed always produces the same run, so failures can be reproduced.
func TestSimulationIsDeterministic(t *testing.T) {
	run := func() string {
		w := newWorld(t, 7)
		w.run(5_000)
		return fmt.Sprint(w.now, w.stat, len(w.applied), w.writable)
	}
	if a, b := run(), run(); a != b {
		t.Errorf("%s, then %s", a, b)
	}
}
