package election

import (
	"bytes"
	"context"
	"errors"
	"slices"
	"strings"
	"testing"
	"time"

	bbolterrors "go.etcd.io/bbolt/errors"

	"github.com/lsnproxy/lsnproxy/internal/ports"
	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
)

// setOptions applies change to the options of the named proxies.
func (g *group) setOptions(change func(*Options), ids ...string) {
	for _, id := range ids {
		o := g.options[id]
		change(&o)
		g.options[id] = o
	}
}

// health returns the health of other as seen by the proxy of, or "" if it is unknown there.
func (g *group) health(of, other string) Health {
	for _, m := range g.nodes[of].State().Members {
		if m.ID == other {
			return m.Health
		}
	}
	return ""
}

// Proxies with the same key and label communicate. A proxy with another key, no key or another
// label is isolated.
func TestKeyAndLabel(t *testing.T) {
	key := bytes.Repeat([]byte{7}, 32)
	for name, change := range map[string]func(*Options){
		"another key":   func(o *Options) { o.Key = bytes.Repeat([]byte{8}, 32) },
		"no key":        func(o *Options) { o.Key = nil },
		"another label": func(o *Options) { o.Label = "other" },
	} {
		t.Run(name, func(t *testing.T) {
			g := newGroup(t, three...)
			g.setOptions(func(o *Options) { o.Key, o.Label, o.Voters = key, "ours", []string{"a", "b"} }, three...)
			g.setOptions(change, "c")
			g.start(three...)
			first := g.decide("pg1:5432", "a", "b")
			g.waitFor("both may write", func() bool { return mayWrite(g.nodes["a"], first.Epoch) && mayWrite(g.nodes["b"], first.Epoch) })
			if n := len(g.nodes["c"].State().Members); n != 1 {
				t.Errorf("the isolated proxy sees %d members", n)
			}
			if h := g.health("a", "c"); h != "" {
				t.Errorf("another proxy sees the isolated one as %s", h)
			}
		})
	}
}

// A coordinator that stops cleanly is shown as Left, and another proxy becomes the coordinator.
func TestLeave(t *testing.T) {
	g := newGroup(t, three...)
	g.start(three...)
	g.decide("pg1:5432", three...)
	n := g.awaitCoordinator(three...)
	id := n.options.ID
	rest := slices.DeleteFunc(slices.Clone(three), func(o string) bool { return o == id })
	n.Stop(timeoutContext(t, 3*time.Second))
	delete(g.nodes, id)
	g.awaitCoordinator(rest...)
	for _, o := range rest {
		g.waitFor(o+" sees that the proxy has left", func() bool { return g.health(o, id) == Left })
	}
	if err := n.Decide(timeoutContext(t, time.Second), Decree{}, Decree{Epoch: 1}); !errors.Is(err, ErrStopped) {
		t.Errorf("decides after its stop: %v", err)
	}
	if _, _, ok := n.MayWrite(time.Now()); ok {
		t.Error("may write after its stop")
	}
}

// A partitioned coordinator steps down and stops writing when its lease expires, while the others
// continue. It catches up when the partition ends.
func TestPartition(t *testing.T) {
	g := newGroup(t, three...)
	g.start(three...)
	first := g.decide("pg1:5432", three...)
	old := g.awaitCoordinator(three...)
	id := old.options.ID
	rest := slices.DeleteFunc(slices.Clone(three), func(o string) bool { return o == id })
	g.waitFor("it may write", func() bool { return mayWrite(old, first.Epoch) })
	g.setPartitioned(id, true)
	g.waitFor("it steps down", func() bool { return old.State().Coordinator == "" })
	second := g.decide("pg2:5432", rest...)
	g.waitFor("its lease runs out", func() bool { return !old.MayFinish(first.Epoch, time.Now()) })
	if old.State().Decree.Epoch != first.Epoch {
		t.Error("it has heard of what was decided without it")
	}
	g.setPartitioned(id, false)
	g.waitFor("it writes again as the others do", func() bool { return mayWrite(old, second.Epoch) })
}

// The decree and the failover history survive a crash of all proxies.
func TestRestartOfAll(t *testing.T) {
	g := newGroup(t, three...)
	g.start(three...)
	first := g.decide("pg1:5432", three...)
	g.submit(func(ctx context.Context, n *Node) error {
		return n.Record(ctx, Failover{Epoch: 1, Old: "pg0:5432", New: "pg1:5432", Trigger: "test"})
	}, three...)
	for _, id := range three {
		g.kill(id)
	}
	g.start(three...)
	for _, id := range three {
		g.waitFor(id+" may write again", func() bool { return mayWrite(g.nodes[id], first.Epoch) })
		// Only a majority had stored the record, and a write lease does not wait for the rest of the log.
		g.waitFor(id+" has the failover", func() bool {
			f := g.nodes[id].State().Failovers
			return len(f) == 1 && f[0].Old == "pg0:5432"
		})
	}
}

// A voter that has lost its data directory has no vote until it is removed and added again.
// Non-voting members get write leases like voters.
func TestLostDirectory(t *testing.T) {
	pgtest.Long(t)
	g := newGroup(t, "a", "b", "c", "d")
	g.setOptions(func(o *Options) { o.Voters = three }, "a", "b", "c", "d")
	g.start("a", "b", "c", "d")
	first := g.decide("pg1:5432", three...)
	g.waitFor("the one without a vote may write", func() bool { return mayWrite(g.nodes["d"], first.Epoch) })
	lost := three[(slices.Index(three, g.awaitCoordinator(three...).options.ID)+1)%3]
	g.kill(lost)
	g.setOptions(func(o *Options) { o.Dir = t.TempDir() }, lost)
	g.start(lost)
	g.waitFor("it may write, without a vote", func() bool {
		s := g.nodes[lost].State()
		return mayWrite(g.nodes[lost], first.Epoch) && !s.Self.Votes && s.Trouble != ""
	})
	rest := slices.DeleteFunc(slices.Clone(three), func(o string) bool { return o == lost })
	voters := func(change func(n *Node) error) {
		t.Helper()
		var err error
		unknown := false // an earlier attempt may have succeeded, so a retry may be refused
		g.waitFor("voters are changed", func() bool {
			err = change(g.awaitCoordinator(rest...))
			unknown = unknown || errors.Is(err, ErrUnknown)
			return err == nil || !errors.Is(err, ErrNotCoordinator) && !errors.Is(err, ErrUnknown)
		})
		if err != nil && !unknown {
			t.Fatal(err)
		}
	}
	if err := g.awaitCoordinator(rest...).AddVoter(timeoutContext(t, time.Second), lost); err == nil {
		t.Error("has a second vote under one name")
	}
	voters(func(n *Node) error { return n.RemoveVoter(timeoutContext(t, 5*time.Second), lost) })
	voters(func(n *Node) error { return n.AddVoter(timeoutContext(t, 5*time.Second), lost) })
	g.waitFor("it votes", func() bool { s := g.nodes[lost].State(); return s.Self.Votes && s.Trouble == "" })
	g.kill(rest[0])
	g.decide("pg2:5432", lost, rest[1]) // needs the vote of the re-added proxy
}

// Two of three voters lose their data directories, so no coordinator can be elected. VoteAlone lets
// the third continue with its state and add the others again.
func TestVoteAlone(t *testing.T) {
	g := newGroup(t, three...)
	g.start(three...)
	first := g.decide("pg1:5432", three...)
	if err := g.nodes["a"].VoteAlone(timeoutContext(t, time.Second)); err == nil || !strings.Contains(err.Error(), "is the coordinator") {
		t.Fatalf("with a coordinator: %v", err)
	}
	until := time.Now().Add(time.Hour).Round(0)
	g.submit(func(ctx context.Context, n *Node) error { return n.Maintain(ctx, Maintenance{until}) }, three...)
	for _, id := range three {
		g.waitFor(id+" knows of the maintenance", func() bool { return g.nodes[id].State().Maintenance.Until.Equal(until) })
	}
	for _, id := range []string{"a", "b"} {
		g.kill(id)
		g.setOptions(func(o *Options) { o.Dir = t.TempDir() }, id)
		g.start(id)
		if id == "a" { // a joins the old cluster as a non-voter; b joins no cluster
			g.waitFor("it is taken in", func() bool { return mayWrite(g.nodes[id], first.Epoch) })
		}
	}
	left := g.nodes["c"]
	g.waitFor("Trouble advises lsnproxy voter alone", func() bool {
		return !slices.ContainsFunc([]string{"a", "c"}, func(id string) bool {
			return !strings.Contains(g.nodes[id].State().Trouble, "lsnproxy voter alone on c")
		})
	})
	if err := g.nodes["a"].VoteAlone(timeoutContext(t, 5*time.Second)); err == nil {
		t.Fatal("VoteAlone succeeded on a proxy without state")
	}
	if err := left.VoteAlone(timeoutContext(t, 5*time.Second)); err != nil {
		t.Fatal(err)
	}
	second := g.decide("pg2:5432", "c")
	if second.Epoch != first.Epoch+1 {
		t.Errorf("epoch %d follows %d", second.Epoch, first.Epoch)
	}
	members := []string{"c"} // any of them can become the coordinator
	for _, id := range []string{"a", "b"} {
		members = append(members, id)
		g.waitFor(id+" is taken in", func() bool { return mayWrite(g.nodes[id], second.Epoch) })
		g.waitFor(id+" has a vote", func() bool {
			_ = g.awaitCoordinator(members...).AddVoter(timeoutContext(t, 5*time.Second), id) // the first attempts may fail with ErrUnknown
			return g.nodes[id].State().Self.Votes
		})
	}
	if err := g.nodes["b"].VoteAlone(timeoutContext(t, 5*time.Second)); err == nil {
		t.Error("VoteAlone succeeded on a second proxy")
	}
	g.kill("a")
	third := g.decide("pg3:5432", "b", "c")
	g.kill("c")
	g.start("a", "c")
	for _, id := range three {
		g.waitFor(id+" goes on from its disk", func() bool {
			return mayWrite(g.nodes[id], third.Epoch) && g.nodes[id].State().Maintenance.Until.Equal(until)
		})
	}
}

// Forward delivers to one member or to all other members.
func TestForward(t *testing.T) {
	g := newGroup(t, three...)
	got := make(chan string, 16)
	for _, id := range three {
		g.setOptions(func(o *Options) {
			o.Received = func(from string, body []byte) { got <- from + " to " + id + ": " + string(body) }
		}, id)
	}
	g.start(three...)
	g.awaitCoordinator(three...)
	g.waitFor("all members are known", func() bool { return len(g.nodes["a"].State().Members) == 3 })
	want := func(message string) {
		t.Helper()
		select {
		case m := <-got:
			if m != message {
				t.Errorf("got %q, want %q", m, message)
			}
		case <-time.After(10 * time.Second):
			t.Errorf("%q did not come", message)
		}
	}
	if err := g.nodes["a"].Forward("b", []byte("one")); err != nil {
		t.Fatal(err)
	}
	want("a to b: one")
	if err := g.nodes["a"].Forward("", []byte("all")); err != nil {
		t.Fatal(err)
	}
	var all []string
	for range 2 {
		select {
		case m := <-got:
			all = append(all, m)
		case <-time.After(10 * time.Second):
		}
	}
	slices.Sort(all)
	if !slices.Equal(all, []string{"a to b: all", "a to c: all"}) {
		t.Errorf("got %q", all)
	}
	if err := g.nodes["a"].Forward("nobody", nil); err == nil {
		t.Error("sent to nobody")
	}
}

// Small and large reports reach the coordinator.
func TestReports(t *testing.T) {
	g := newGroup(t, three...)
	g.start(three...)
	large := `"` + string(bytes.Repeat([]byte{'x'}, MaxReport-100)) + `"`
	for id, body := range map[string]string{"a": `{"leader":"up"}`, "b": large, "c": `3`} {
		if err := g.nodes[id].Report([]byte(body)); err != nil {
			t.Fatal(err)
		}
	}
	g.waitFor("all reports are there", func() bool {
		all := g.awaitCoordinator(three...).Reports()
		return len(all) == 3 && string(all[0].Body) == `{"leader":"up"}` && string(all[1].Body) == large && all[2].Votes
	})
	// A report must not signal Changed, or a caller that reports on every change would spin.
	g.waitFor("the state stays unchanged", func() bool {
		changed := g.nodes["a"].Changed()
		for i := range 10 {
			if err := g.nodes["a"].Report(mustMarshalJSON(i)); err != nil {
				t.Fatal(err)
			}
		}
		time.Sleep(5 * g.nodes["a"].options.Heartbeat)
		select {
		case <-changed:
			return false
		default:
			return true
		}
	})
	if err := g.nodes["a"].Report([]byte(`{`)); err == nil {
		t.Error("reports what is not JSON")
	}
	if err := g.nodes["a"].Report([]byte(large + large)); err == nil {
		t.Error("reports too much")
	}
}

// With Expect set, the cluster bootstraps once that many proxies are present, and those become the
// voters.
func TestExpect(t *testing.T) {
	g := newGroup(t, "a", "b", "c", "d")
	g.setOptions(func(o *Options) { o.Voters, o.Expect = nil, 3 }, "a", "b", "c", "d")
	g.start("d", "b")
	time.Sleep(300 * time.Millisecond)
	if s := g.nodes["b"].State(); len(s.Voters) > 0 || s.Trouble == "" {
		t.Fatalf("two proxies bootstrapped a cluster: %+v", s)
	}
	g.start("a")
	g.awaitCoordinator("a", "b", "d")
	g.waitFor("the three vote", func() bool {
		var names []string
		for _, v := range g.nodes["d"].State().Voters {
			names = append(names, v.ID)
		}
		return slices.Equal(names, []string{"a", "b", "d"})
	})
	g.start("c")
	g.waitFor("the late one is a member without a vote", func() bool {
		s := g.nodes["c"].State()
		return s.Coordinator != "" && !s.Self.Votes && len(s.Voters) == 3
	})
}

// Two processes cannot use the same data directory.
func TestDirectoryInUse(t *testing.T) {
	g := newGroup(t, three...)
	g.start("a")
	o := g.options["a"]
	o.Bind = ports.NextAddress()
	if n, err := Start(o); !errors.Is(err, bbolterrors.ErrTimeout) {
		t.Errorf("started twice: %v, %v", n, err)
	}
}
