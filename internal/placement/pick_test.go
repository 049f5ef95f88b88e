package placement_test

import (
	"testing"
	"time"

	"github.com/lsnproxy/lsnproxy/internal/placement"
	"github.com/lsnproxy/lsnproxy/lsn"
	"github.com/lsnproxy/lsnproxy/topology"
)

const second = topology.Instant(time.Second)

// newTestView returns a View with a leader at LSN 1000 and three followers: node 1 at 900, node 2
// at 800, and node 3 at 100 in the state Lagging.
func newTestView() *topology.View {
	v := &topology.View{History: lsn.History{Timeline: 1}}
	for i, at := range []lsn.LSN{1000, 900, 800, 100} {
		v.Nodes = append(v.Nodes, topology.Node{
			ID: i, Role: topology.RoleFollower, State: topology.Usable, Share: 1000,
			Position: lsn.Position{Timeline: 1, LSN: at},
			Lag:      time.Duration(1000-at) * time.Millisecond, Fresh: topology.Instant(at) * second / 1000,
		})
	}
	v.Nodes[0].Role = topology.RoleLeader
	v.Nodes[3].State = topology.Lagging
	return v
}

func TestPick(t *testing.T) {
	at := func(l lsn.LSN) lsn.Position { return lsn.Position{Timeline: 1, LSN: l} }
	for _, c := range []struct {
		name string
		ask  placement.Ask
		want placement.Decision
	}{
		{"by its turn", placement.Ask{Stay: -1}, placement.Decision{Node: 1, Why: placement.WhyFollowerCaughtUp}},
		{"by another turn", placement.Ask{Stay: -1, Turn: 1 << 31}, placement.Decision{Node: 2, Why: placement.WhyFollowerCaughtUp}},
		{"by the last turn", placement.Ask{Stay: -1, Turn: 1<<32 - 1}, placement.Decision{Node: 2, Why: placement.WhyFollowerCaughtUp}},
		{"stays", placement.Ask{Stay: 2}, placement.Decision{Node: 2, Why: placement.WhySameFollower}},
		{"goes back to its own", placement.Ask{Stay: 2, Return: true}, placement.Decision{Node: 1, Why: placement.WhyRebalanced}},
		{"is on its own", placement.Ask{Stay: 1, Return: true}, placement.Decision{Node: 1, Why: placement.WhySameFollower}},
		{"must move", placement.Ask{Stay: 2, Need: at(850)}, placement.Decision{Node: 1, Why: placement.WhyFollowerCaughtUp}},
		{"must wait", placement.Ask{Stay: 2, Need: at(950)}, placement.Decision{Node: 0, Wait: true, Why: placement.WhyWaitTimeout}},
		{"tried", placement.Ask{Stay: -1, Tried: 1 << 1}, placement.Decision{Node: 2, Why: placement.WhyFollowerCaughtUp}},
		{"all tried", placement.Ask{Stay: -1, Tried: 6}, placement.Decision{Node: 0, Why: placement.WhyNoFollower}},
		{"nearest", placement.Ask{Stay: -1, Turn: 1 << 31, Nearest: true}, placement.Decision{Node: 1, Why: placement.WhyFollowerCaughtUp}},
		{
			"in time, at the limit",
			placement.Ask{Stay: 2, MaxAge: 200 * time.Millisecond, Now: second},
			placement.Decision{Node: 2, Why: placement.WhySameFollower},
		},
		{
			"in time, past the limit as time goes by",
			placement.Ask{Stay: 2, MaxAge: 200 * time.Millisecond, Now: second + 1},
			placement.Decision{Node: 1, Why: placement.WhyFollowerCaughtUp},
		},
		{"stale", placement.Ask{Stay: -1, Stale: true, Turn: 1<<32 - 1}, placement.Decision{Node: 3, Why: placement.WhyFollowerCaughtUp}},
	} {
		if got := placement.Pick(newTestView(), c.ask); got != c.want {
			t.Errorf("%s: %+v, want %+v", c.name, got, c.want)
		}
	}
}

// TestShares checks that sessions are spread by share, and that a follower with share 0 serves only
// if no other follower can.
func TestShares(t *testing.T) {
	v := newTestView()
	v.Nodes[1].Share, v.Nodes[2].Share = 3000, 1000
	count := [4]int{}
	for turn := range uint32(4000) {
		count[placement.Pick(v, placement.Ask{Stay: -1, Turn: turn * (1 << 32 / 4000)}).Node]++
	}
	if count[1]+count[2] != 4000 || count[1] < 2995 || count[1] > 3005 {
		t.Errorf("shares of 3 to 1 came out as %v", count)
	}
	v.Nodes[1].Share = 0
	if d := placement.Pick(v, placement.Ask{Stay: -1}); d.Node != 2 {
		t.Errorf("without a share: %+v", d)
	}
	if d := placement.Pick(v, placement.Ask{Stay: -1, Tried: 1 << 2}); d.Node != 1 {
		t.Errorf("the only one, without a share: %+v", d)
	}
}

// TestSharesGrow checks that, while the share of a returning follower grows, sessions move to it
// and none moves away.
func TestSharesGrow(t *testing.T) {
	for grows := 1; grows <= 2; grows++ {
		v := newTestView()
		moves := 0
		for turn := range uint32(1000) {
			before := 3 - grows
			for share := range uint(1000) {
				v.Nodes[grows].Share = share
				now := placement.Pick(v, placement.Ask{Stay: before, Turn: turn * (1 << 32 / 1000), Return: true}).Node
				if now != before && now != grows {
					t.Fatalf("turn %d moves from %d to %d as the share of %d grows to %d", turn, before, now, grows, share)
				}
				if now != before {
					moves++
				}
				before = now
			}
		}
		if moves < 490 || moves > 510 {
			t.Errorf("%d of 1000 sessions moved", moves)
		}
	}
}

// TestUnknownAge checks that a follower of unknown staleness satisfies no MaxAge.
func TestUnknownAge(t *testing.T) {
	v := newTestView()
	v.Nodes[1].Fresh, v.Nodes[2].Fresh = 0, 0
	if d := placement.Pick(v, placement.Ask{Stay: -1, MaxAge: time.Hour, Now: second}); !d.Wait {
		t.Errorf("%+v", d)
	}
}

func TestAllFollowersLagBeyond(t *testing.T) {
	for wait, want := range map[time.Duration]bool{50 * time.Millisecond: true, 100 * time.Millisecond: false} {
		if got := placement.AllFollowersLagBeyond(newTestView(), placement.Ask{Stay: -1}, wait); got != want {
			t.Errorf("all followers lag by more than %v: %v", wait, got)
		}
	}
}

func TestNames(t *testing.T) {
	for l := placement.LevelSession; l <= placement.LevelEventual; l++ {
		if got, err := placement.ParseLevel(l.String()); got != l || err != nil {
			t.Errorf("%v: %v, %v", l, got, err)
		}
	}
	for f := placement.FallbackLeader; f <= placement.FallbackStale; f++ {
		if got, err := placement.ParseFallback(f.String()); got != f || err != nil {
			t.Errorf("%v: %v, %v", f, got, err)
		}
	}
	if l, err := placement.ParseLevel("Bounded"); l != placement.LevelBounded || err != nil {
		t.Error(l, err)
	}
	_, err := placement.ParseLevel("sesion")
	if err == nil || err.Error() != "must be session, leader, strong, service, bounded, eventual or auto" {
		t.Error(err)
	}
}
