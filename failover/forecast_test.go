package failover

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/lsnproxy/lsnproxy/topology"
)

// The forecast made while the leader is up matches the outcome of the failover.
func TestForecast(t *testing.T) {
	for name, c := range map[string]struct {
		prepare func(w *world)
		leader  string // the predicted leader; "" if the failover is blocked
		why     string // substring of Forecast.Why
		remedy  string // substring of Forecast.Remedy
	}{
		"of equals the first": {func(*world) {}, "n2:5432", "", ""},
		"one is gone":         {func(w *world) { w.servers[1].up = false }, "n3:5432", "", ""},
		"one receives nothing": {func(w *world) {
			w.servers[1].upstream = "nowhere:1"
			w.write(5000)
			w.replicate()
		}, "n3:5432", "", ""},
		"all are gone": {func(w *world) { w.servers[1].up, w.servers[2].up = false, false }, "", "no follower", "start n2:5432; start n3:5432"},
		"all receive nothing": {func(w *world) {
			w.settings.MaxLost = 100
			w.servers[1].upstream, w.servers[2].upstream = "nowhere:1", "nowhere:1"
			w.write(5000)
			w.replicate()
		}, "", "failover.max_lost_bytes", "check the followers' logs"},
		"all are required": {func(w *world) {
			w.settings.RequireAll, w.servers[2].up = true, false
		}, "", "failover.require_all_followers", "start n3:5432"},
		"sync, and nobody is synchronous": {func(w *world) { w.settings.Sync = true }, "", "durability is sync", `ALTER SYSTEM SET synchronous_standby_names = 'ANY 1 ("n2", "n3")'`},
		"sync":                            {func(w *world) { w.settings.Sync, w.servers[0].names = true, "ANY 1 (n2, n3)" }, "n2:5432", "", ""},
		"sync, and one of two is gone": {func(w *world) {
			w.settings.Sync, w.servers[0].names, w.servers[2].up = true, "ANY 1 (n2, n3)", false
		}, "", "durability is sync", "start n3:5432"},
	} {
		t.Run(name, func(t *testing.T) {
			w := newWorld(t, 3, 3)
			c.prepare(w)
			w.checkServers()
			f := w.buildInput().forecastFailover(w.servers[0].received)
			if f.Leader != c.leader || f.Blocked != (c.leader == "") || !strings.Contains(f.Why, c.why) || !strings.Contains(f.Remedy, c.remedy) {
				t.Errorf("forecast: %+v", f)
			}
			w.servers[0].up = false
			last := w.runUntilStable()
			if w.decree.Leader != f.Leader || last.Blocked != f.Blocked {
				t.Errorf("forecast: %+v; it came out as %q, %+v", f, w.decree.Leader, last)
			}
			if last.Blocked && (last.Why != f.Why || w.remedyFor(last) == "") {
				t.Errorf("blocked: %q, forecast %q; remedy: %q", last.Why, f.Why, w.remedyFor(last))
			}
		})
	}
}

func (w *world) remedyFor(s Step) string {
	in := w.buildInput()
	return in.adviseOnBlockedStep(s)
}

// WAL written between the checks of different nodes does not count as lag and does not change the
// forecast.
func TestForecastOfBusyLeader(t *testing.T) {
	w := newWorld(t, 3, 3)
	w.settings.MaxLost = 100
	end := w.servers[0].received
	w.write(1000)
	w.replicate()
	w.checkServers()
	w.write(5000)
	w.servers[2].received += 3000 // this server was checked later than the others
	w.checkServers()
	if f := w.buildInput().forecastFailover(end); f.Leader != "n2:5432" {
		t.Errorf("%+v", f)
	}
}

// Servers that do not follow and missing synchronous standbys each get a warning with advice.
// Healthy servers get none.
func TestConcerns(t *testing.T) {
	for name, c := range map[string]struct {
		change func(in *Input)
		want   []string // one substring for each expected warning
	}{
		"all is well": {func(*Input) {}, nil},
		"the old leader is back": {func(in *Input) {
			in.Decree.Timeline, in.Nodes[0].Timeline, in.Nodes[1].Follower = 2, 2, false
		}, []string{`on the host of n2:5432: lsnproxy rejoin --data DIR --source "host=n1 port=5432 user=..."`}},
		"one follows nobody, or another": {func(in *Input) {
			in.Decree.Timeline, in.Nodes[0].Timeline, in.Nodes[1].Timeline, in.Nodes[2].Streaming = 2, 2, 2, false
		}, []string{"point its primary_conninfo to n1:5432"}},
		"a delayed standby has not reconnected": {func(in *Input) {
			in.Decree.Timeline, in.Nodes[0].Timeline, in.Nodes[1].Timeline, in.Nodes[2].Streaming = 2, 2, 2, false
			in.Nodes[2].Delayed, in.Nodes[2].Upstream = true, "n1:5432"
		}, []string{"wait until its delay has passed"}},
		"a right is missing": {func(in *Input) {
			in.Nodes[1].Refused = map[Do]string{PromoteNode: "permission denied for function pg_promote"}
		}, []string{"GRANT EXECUTE ON FUNCTION pg_promote"}},
		"one refuses the login": {func(in *Input) {
			in.Nodes[2].Failed = `FATAL: password authentication failed for user "lsnproxy" (SQLSTATE 28P01)`
		}, []string{"monitor.password"}},
		"one is starting": {func(in *Input) {
			in.Nodes[2].Failed = "FATAL: the database system is starting up (SQLSTATE 57P03)"
		}, []string{"start the server"}},
		"one is down":               {func(in *Input) { in.Nodes[2].Failed = "connection refused" }, []string{"start the server"}},
		"all stream":                {func(in *Input) { setSyncStandbys(in, "ANY 1 (n1, n2, n3)", "n2", "n3") }, nil},
		"one does not":              {func(in *Input) { setSyncStandbys(in, "ANY 1 (n1, n2, n3)", "n2") }, []string{"no standby streams as n3"}},
		"none does":                 {func(in *Input) { setSyncStandbys(in, "ANY 1 (n2, n3)") }, []string{"every commit waits"}},
		"the second stands by":      {func(in *Input) { setSyncStandbys(in, "FIRST 1 (n2, n3)", "n2") }, nil},
		"the second has taken over": {func(in *Input) { setSyncStandbys(in, "n2, n3", "n3") }, []string{"no standby streams as n2"}},
		"everyone":                  {func(in *Input) { setSyncStandbys(in, "*", "n3") }, nil},
		"a change is under way": {func(in *Input) {
			in.Nodes[2].Failed, in.Decree.Change = "connection refused", &Change{}
		}, nil},
	} {
		t.Run(name, func(t *testing.T) {
			in := newWorld(t, 3, 3).buildInput()
			c.change(&in)
			got := in.findWarnings()
			if len(got) != len(c.want) {
				t.Fatalf("%+v", got)
			}
			for i, want := range c.want {
				if text := got[i].Why + ": " + got[i].Remedy; !strings.Contains(text, want) {
					t.Errorf("%q, want %q", text, want)
				}
			}
		})
	}
}

func setSyncStandbys(in *Input, names string, now ...string) {
	in.Sights = []Sight{{Leader: "n1:5432", Timeline: 1, Sync: Sync{Seen: true, Names: names, Now: now}}}
}

// A lasting problem is logged once. A brief one, such as a restart, is not logged.
func TestLogLastingProblems(t *testing.T) {
	w := newWorld(t, 3, 3)
	var o advisor
	var log []string
	look := func(seconds int) {
		for range seconds {
			w.advance(time.Second)
			in := w.buildInput()
			o.updateForecastAndWarnings(&in, time.Second)
			o.logPersistentProblems(&in, func(text string, _ ...any) { log = append(log, text) })
		}
	}
	look(20)
	if o.Leader != "n2:5432" || o.Concerns != nil {
		t.Errorf("%+v", o)
	}
	w.servers[1].up, w.servers[2].up = false, false
	look(5)
	w.servers[1].up, w.servers[2].up = true, true
	look(20)
	if len(log) != 0 {
		t.Errorf("a restart: %q", log)
	}
	w.servers[1].up, w.servers[2].up = false, false
	look(30)
	if slices.Sort(log); len(log) != 3 || !strings.Contains(log[2], "if the leader were lost") {
		t.Errorf("lasting failure: %q", log)
	}
	if !o.Blocked || len(o.Concerns) != 2 {
		t.Errorf("%+v", o)
	}
	w.servers[0].up = false // the last forecast remains
	w.checkServers()
	in := w.buildInput()
	if o.updateForecastAndWarnings(&in, time.Second); !o.Blocked || o.leaderLSNAt != topology.Instant(0) {
		t.Errorf("without the leader: %+v", o)
	}
}

// With the old leader declared dead, accepting the loss is the only remedy.
func TestSoleRemedyIsNoAlternative(t *testing.T) {
	w := newWorld(t, 3, 3)
	w.settings.MaxLost = 100
	w.write(1000)
	w.checkServers()
	w.servers[0].up = false
	last := w.runUntilStable()
	w.expectBlocked(last, "", "; or accept the loss")
	in := w.buildInput()
	in.Nodes[0].Dead = true
	if advice := in.adviseOnBlockedStep(last); !strings.HasPrefix(advice, "accept the loss") {
		t.Errorf("the advice is %q", advice)
	}
}

func TestAdviceOnALeaderThatOnlyItsFollowersReach(t *testing.T) {
	in := newAgentInput()
	in.Voters, in.Sights = 1, []Sight{{Leader: "n1:5432", Timeline: 2, Silent: in.Timeout}}
	in.Nodes[0].Failed, in.Nodes[1].Sender = "timeout", "n1:5432"
	if s := Next(*in); s.Phase != Agree || !strings.Contains(in.adviseOnBlockedStep(s), "let the proxies reach n1:5432") {
		t.Errorf("%+v: %q", s, in.adviseOnBlockedStep(s))
	}
}

func TestAdviceIfOnlyADeadLeaderHadTheTimeline(t *testing.T) {
	in := newAgentInput()
	in.setChange(Failover, Fence, "")
	in.Nodes[0].Dead, in.Nodes[1].Timeline, in.Nodes[2].Timeline = true, 1, 1
	if got := in.adviseOnBlockedStep(in.selectPromotionTarget()); !strings.Contains(got, "Keep the data of one server") {
		t.Errorf("got %q", got)
	}
}

func TestForecastWithADelayedStandbyOfABusyLeader(t *testing.T) {
	w := newWorld(t, 3, 3)
	w.runUntilStable()
	in := w.buildInput()
	in.Nodes[2].Delayed, in.Nodes[2].Still = true, in.Now
	if f := in.forecastFailover(w.servers[0].received); f.Leader != "n2:5432" {
		t.Errorf("%+v", f)
	}
}

func TestStandbyAtARecoveryTargetIsNotToBeResumed(t *testing.T) {
	for _, hasTarget := range []bool{false, true} {
		if why := explainHeldFollower(&Node{HasTarget: hasTarget}); strings.Contains(why, "resume") == hasTarget {
			t.Error(why)
		}
	}
}

func TestAdviceOnSyncStandbyNamesIsValidSQL(t *testing.T) {
	in := newAgentInput()
	in.Nodes[1].Name = `a'b"c`
	stopNode(in, &in.Nodes[2])
	if got := in.adviseOnSyncStandbyNames("n1"); !strings.Contains(got, `'ANY 1 ("a''b""c")'`) {
		t.Errorf("with quotes in a name: %s", got)
	}
	stopNode(in, &in.Nodes[1])
	if got := in.adviseOnSyncStandbyNames("n1"); strings.Contains(got, "ALTER SYSTEM") {
		t.Errorf("without a follower: %s", got)
	}
}

func TestLeaderThatIsShuttingDownIsNotToBeStarted(t *testing.T) {
	for failure, want := range map[string]string{
		"connection refused": "start n1:5432, which then remains",
		"FATAL: the database system is shutting down (SQLSTATE 57P03)": "n1:5432 is starting or stopping",
	} {
		in := newAgentInput()
		in.setChange(Failover, Fence, "")
		in.Nodes[0] = in.Nodes[0].Without(in.Now, Closed, failure)
		if got := in.adviseOnBlockedStep(Step{Blocked: true}); !strings.HasPrefix(got, want) {
			t.Errorf("%s: %s", failure, got)
		}
	}
}

func TestWarningOfAFailedRepoint(t *testing.T) {
	for upstream, want := range map[string]bool{"n3:5432": true, "n1:5432": false} { // an operator may have repointed it since
		in := newAgentInput()
		in.Nodes[1].Upstream, in.Nodes[1].Refused = upstream, map[Do]string{RepointNode: "hook repoint also failed"}
		if got := in.findWarnings(); slices.ContainsFunc(got, func(c Concern) bool { return strings.Contains(c.Why, "hook repoint") }) != want {
			t.Errorf("upstream %s: %+v", upstream, got)
		}
	}
}

func TestForecastOfModeObserveNamesAServerThatWouldTakeOver(t *testing.T) {
	in := newAgentInput()
	in.Mode = Observe
	rival := &in.Nodes[2]
	if f := in.forecastFailover(0); f.Leader == rival.Address {
		t.Fatalf("before the promotion: %+v", f)
	}
	rival.Follower, rival.Streaming, rival.Timeline = false, false, 3
	if f := in.forecastFailover(0); f.Leader != rival.Address || !strings.Contains(f.Why, "would be lost") {
		t.Errorf("after the promotion: %+v", f)
	}
}
