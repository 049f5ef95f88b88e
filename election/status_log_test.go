package election

import (
	"errors"
	"log/slog"
	"slices"
	"testing"
	"time"

	pb "go.etcd.io/raft/v3/raftpb"
)

// Raft silently drops a voter change while another is pending. The caller gets ErrVoting instead,
// and may retry once the first change is applied.
func TestVotersOneByOne(t *testing.T) {
	w, p := newRunningCoordinator(1)
	var first, second requestID
	step := func(happened func()) []requestResult {
		w.now += simHeartbeat
		return p.core.processEvent(w.now, happened).results
	}
	got := step(func() {
		first = p.core.proposeVoterChange(pb.ConfChangeAddNode, 8, "p1")
		second = p.core.proposeVoterChange(pb.ConfChangeAddNode, 9, "p2")
	})
	want := []requestResult{{second, ErrVoting}, {first, nil}}
	if !slices.Equal(got, want) {
		t.Errorf("answered %v, want %v", got, want)
	}
	if got := step(func() { p.core.proposeVoterChange(pb.ConfChangeRemoveNode, 8, "p1") }); slices.ContainsFunc(got, func(a requestResult) bool { return errors.Is(a.err, ErrVoting) }) {
		t.Errorf("refused when the first was applied: %v", got)
	}
}

// An expired lease is logged immediately and lasting trouble after a delay, each once. Brief
// trouble and an ordinary failover are not logged.
func TestStatusLogger(t *testing.T) {
	began := time.Now()
	at := func(d time.Duration) time.Time { return began.Add(d * time.Second) }
	led := Decree{Epoch: 3, Leader: "a:1"}
	leased := func(until time.Duration) State {
		return State{Coordinator: "p1", Decree: led, Lease: Lease{Epoch: 3, Until: at(until)}}
	}
	lost := State{Decree: led, Trouble: "no coordinator yet"}
	for name, c := range map[string]struct {
		states []State // one state per second
		want   []slog.Level
	}{
		"a healthy start": {[]State{{Trouble: "the bootstrap is waiting for p2"}, {Trouble: "no coordinator yet"}, leased(9), leased(9)}, nil},
		"another coordinator in time": {[]State{
			leased(9), {Decree: led, Lease: leased(9).Lease, Trouble: "no coordinator yet"}, {Decree: led, Lease: leased(9).Lease, Trouble: "no coordinator yet"}, leased(9),
		}, nil},
		"the majority is gone, and comes back": {
			[]State{leased(1), lost, lost, lost, lost, lost, lost, leased(20), leased(20)},
			[]slog.Level{slog.LevelWarn, slog.LevelInfo, slog.LevelInfo},
		},
		"a failover": {[]State{leased(9), {Coordinator: "p1", Decree: Decree{Epoch: 4}}, {Coordinator: "p1", Decree: Decree{Epoch: 4}}}, nil},
		"a vote that is lost": {
			slices.Repeat([]State{{Coordinator: "p1", Decree: led, Lease: Lease{3, at(99), false}, Trouble: "this proxy's vote was lost"}}, 9),
			[]slog.Level{slog.LevelWarn},
		},
	} {
		t.Run(name, func(t *testing.T) {
			w := statusLogger{minDuration: 4 * time.Second}
			var got []slog.Level
			for i, s := range c.states {
				for _, l := range w.collectLinesToLog(&s, at(time.Duration(i))) {
					got = append(got, l.level)
					t.Log(l)
				}
			}
			if !slices.Equal(got, c.want) {
				t.Errorf("%v, want %v", got, c.want)
			}
		})
	}
}
