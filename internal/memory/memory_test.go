package memory

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/lsnproxy/lsnproxy/lsn"
	"github.com/lsnproxy/lsnproxy/topology"
)

// simulation models a leader, two followers and one session. Its View has only the positions that
// were sampled.
type simulation struct {
	random   *rand.Rand
	now      topology.Instant
	applied  [3]lsn.LSN // each server's current LSN
	diverged [3]bool    // the server has left the leader's timeline history
	view     topology.View

	session     Memory
	observed    []lsn.Position // positions that the session wrote or read, except those reported as lost
	written     []lsn.Position // the writes among observed
	skipResolve bool           // negative control: switch servers without resolving the pending access
}

func newSimulation(seed uint64) *simulation {
	w := &simulation{random: rand.New(rand.NewPCG(seed, 0)), session: New()}
	w.view = topology.View{Nodes: make([]topology.Node, 3), History: lsn.History{Timeline: 1}}
	for i := range w.applied {
		w.applied[i] = 100
		w.sample(i)
	}
	return w
}

func (w *simulation) tick() topology.Instant { w.now++; return w.now }

// position returns server i's LSN with the timeline that the LSN belongs to.
func (w *simulation) position(i int) lsn.Position {
	p := lsn.Position{Timeline: w.view.History.Timeline, LSN: w.applied[i]}
	if i != w.view.Leader {
		for _, a := range w.view.History.Ancestors {
			if p.LSN <= a.End {
				p.Timeline = a.Timeline
				break
			}
		}
	}
	return p
}

// sample publishes server i's position in the View.
func (w *simulation) sample(i int) {
	n := &w.view.Nodes[i]
	n.Sampled = w.tick()
	n.Position = w.position(i)
	n.Role, n.State = topology.RoleFollower, topology.Usable
	if i == w.view.Leader {
		n.Role = topology.RoleLeader
	}
	if w.diverged[i] {
		n.State, n.Position.Timeline = topology.Diverged, w.view.History.Timeline-1
	}
}

// promote makes follower i the leader of a new timeline, which branches off at its replay LSN.
func (w *simulation) promote(i int) {
	old, timeline, end := w.view.Leader, w.view.History.Timeline, w.applied[i]
	left := lsn.Switch{Timeline: w.position(i).Timeline, End: end} // the end of the new leader's old timeline
	ancestors := slices.Clone(w.view.History.Ancestors)
	ancestors = append(slices.DeleteFunc(ancestors, func(a lsn.Switch) bool { return a.Timeline >= left.Timeline }), left)
	reign := topology.Reign{Node: old, Timeline: timeline}
	if n := w.view.Nodes[old]; n.Position.Timeline == timeline {
		reign.Marks = []topology.Mark{{At: n.Sampled, LSN: n.Position.LSN}}
	}
	w.view.Reigns = append(w.view.Reigns, reign)
	w.view.History = lsn.History{Timeline: timeline + 1, Ancestors: ancestors}
	w.view.Leader = i
	for j := range w.applied {
		w.diverged[j] = j != i && w.applied[j] > end
		w.sample(j)
	}
	// A server that was ahead of the new leader is rebuilt from that leader before it returns.
	for j := range w.applied {
		if w.diverged[j] {
			w.diverged[j], w.applied[j] = false, end
			w.view.Nodes[j].Watched = w.tick()
		}
	}
}

// restart simulates a crash of a follower, whose replay LSN may be lower afterwards.
func (w *simulation) restart(i int) {
	w.applied[i] -= lsn.LSN(w.random.IntN(3))
	w.view.Nodes[i].Watched = w.tick()
}

// checkLoss runs the check for lost data that a session runs before each statement.
func (w *simulation) checkLoss() {
	before := w.session
	fate, _ := w.session.CheckFailoverLoss(&w.view, true)
	if before.HasNothingToReport(&w.view) && (fate != NotLost || w.session != before) {
		panic(fmt.Sprintf("%+v had nothing to report, but the check for loss changed it to %+v", before, w.session))
	}
	if fate != NotLost {
		w.dropLost()
	}
}

func (w *simulation) write() {
	w.checkLoss()
	leader, timeline := w.view.Leader, w.view.History.Timeline
	w.applied[leader] += 1 + lsn.LSN(w.random.IntN(3))
	at := lsn.Position{Timeline: timeline, LSN: w.applied[leader]}
	if w.random.IntN(2) == 0 {
		w.session.RecordCommit(&w.view, at)
	} else {
		w.session.RecordPendingWrite(leader, timeline, w.tick())
	}
	w.observed, w.written = append(w.observed, at), append(w.written, at)
}

// read reads on server i if the session's Memory allows it, and returns an error if the read is
// stale.
func (w *simulation) read(i int) error {
	m := &w.session
	w.checkLoss()
	if m.PendingNode() != i && !m.IsResolved() && !w.skipResolve && !m.ResolvePending(&w.view, true) {
		return nil // a real session would wait for a sample
	}
	w.checkLoss()
	n := &w.view.Nodes[i]
	at := w.position(i)
	if n.State != topology.Usable || !w.view.History.Covers(at, m.Token()) || m.PendingNode() == i && n.Watched > m.PendingAt() {
		return nil
	}
	for _, p := range w.written {
		if !w.view.History.Contains(p) {
			return fmt.Errorf("the write at %v is lost, and the session was not told", p)
		}
	}
	for _, p := range w.observed {
		if kept := w.view.Kept(p); kept.LSN > at.LSN {
			return fmt.Errorf("server %d, at %v, does not have %v", i, at, p)
		}
	}
	timeline := uint32(0)
	if i == w.view.Leader {
		timeline = at.Timeline
	}
	m.RecordRead(i, timeline, w.tick())
	w.observed = append(w.observed, at)
	return nil
}

// dropLost removes the positions that were reported to the session as lost.
func (w *simulation) dropLost() {
	kept := func(all []lsn.Position) (some []lsn.Position) {
		for _, p := range all {
			if w.view.History.Contains(p) {
				some = append(some, p)
			}
		}
		return some
	}
	w.observed, w.written = kept(w.observed), kept(w.written)
}

// runSteps applies random events, and returns the first violation that a read finds.
func (w *simulation) runSteps(steps int) error {
	for range steps {
		i := w.random.IntN(3)
		switch what := w.random.IntN(20); {
		case what < 3:
			w.write()
		case what < 5:
			w.applied[w.view.Leader]++ // another client writes
		case what < 10:
			w.applied[i] = min(w.applied[w.view.Leader], w.applied[i]+lsn.LSN(w.random.IntN(4)))
		case what < 14:
			w.sample(i)
		case what == 14 && i != w.view.Leader:
			w.promote(i)
		case what == 15 && i != w.view.Leader:
			w.restart(i)
		default:
			if err := w.read(i); err != nil {
				return err
			}
		}
	}
	return nil
}

// TestNeverStale checks that, under random lag, restarts and failovers, a session that obeys its
// Memory either sees what it wrote and read, or is told that the data is lost.
func TestNeverStale(t *testing.T) {
	for seed := range uint64(1000) {
		if err := newSimulation(seed).runSteps(200); err != nil {
			t.Fatalf("seed %d: %v", seed, err)
		}
	}
	found := 0
	for seed := range uint64(100) {
		w := newSimulation(seed)
		w.skipResolve = true
		if w.runSteps(200) != nil {
			found++
		}
	}
	if found < 50 {
		t.Errorf("negative control: only %d of 100 sessions that skip resolving got a stale read", found)
	}
}

// TestRestart checks that a read on a follower is not resolved by a sample from after the
// follower's restart, when its replay LSN may be lower.
func TestRestart(t *testing.T) {
	m := New()
	m.RecordRead(1, 0, 10)
	v := &topology.View{History: lsn.History{Timeline: 1}, Nodes: []topology.Node{
		{Role: topology.RoleLeader, Sampled: 5, Position: lsn.Position{Timeline: 1, LSN: 80}},
		{Role: topology.RoleFollower, Watched: 20, Sampled: 21, Position: lsn.Position{Timeline: 1, LSN: 68}},
	}}
	if m.ResolvePending(v, true) {
		t.Errorf("resolved to %v without a valid sample", m.Token())
	}
	v.Nodes[0].Sampled = 11
	if !m.ResolvePending(v, true) || m.Token().LSN != 80 {
		t.Errorf("the token from the leader's sample is %v, want LSN 80", m.Token())
	}
}

// A session that keeps reading on a leader that is cut off is told of the loss, although no health
// check follows its last read.
func TestReadAfterLastHealthCheck(t *testing.T) {
	for lost, want := range map[lsn.LSN]LossStatus{0: NotLost, 10: Lost} {
		w := newSimulation(1)
		w.applied[0] += lost
		w.sample(0)
		w.session.RecordRead(0, 1, w.tick())
		w.promote(1)
		if got, _ := w.session.CheckFailoverLoss(&w.view, true); got != want {
			t.Errorf("%d bytes lost: status %d, want %d", lost, got, want)
		}
	}
}
