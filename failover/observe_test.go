package failover

import (
	"context"
	"crypto/x509"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/lsnproxy/lsnproxy/lsn"
	"github.com/lsnproxy/lsnproxy/pgcluster"
	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
)

// In mode Observe, an externally promoted node becomes the leader after the fence. If two nodes
// claim the same timeline, neither does.
func TestObserve(t *testing.T) {
	t.Parallel()
	o := fastOptions()
	o.Mode = Observe
	w := startCluster(t, o, twoFollowers)
	must(t, w.nodes[1].Promote(soon(t)))
	w.awaitLeader(1, 2)
	f := w.decider.Node.State().Failovers
	if len(f) != 1 || f[0].Trigger != string(Observed) || f[0].Old != w.nodes[0].Addr() || f[0].New != w.nodes[1].Addr() || f[0].Unplaced {
		t.Errorf("failover history: %+v", f)
	}
	must(t, w.nodes[1].Kill())
	w.awaitBlocked("another tool must promote")
	if s := w.Status(); s.Phase != Unled || !strings.Contains(s.Remedy, "start "+w.nodes[1].Addr()) {
		t.Errorf("nobody promotes: %+v", s)
	}
	must(t, w.nodes[1].Start(soon(t)))
	must(t, w.nodes[0].Kill())
	must(t, w.nodes[2].Promote(soon(t)))
	w.awaitBlocked("both claim to be the leader on timeline 2")
	if d := w.decider.Node.State().Decree; d.Leader != "" {
		t.Errorf("two claimants, and the decree is %+v", d)
	}
	must(t, w.nodes[2].Stop(pgcluster.Fast))
	w.awaitBlocked("both claim to be the leader on timeline 2")
	if err := w.Switchover(soon(t), ""); err == nil || !strings.Contains(err.Error(), "observe") {
		t.Errorf("switchover while observing: %v", err)
	}
}

func TestDisputeOutlastsTheFormerLeadersRecovery(t *testing.T) {
	for branch, disputed := range map[lsn.LSN]bool{500: true, 300: false, 0: true} {
		in := newAgentInput()
		in.Mode = Observe
		in.setChange(Observed, Fence, "")
		old, claimant := &in.Nodes[0], &in.Nodes[2]
		old.Follower, old.History = true, lsn.History{Timeline: 2, Ancestors: []lsn.Switch{{Timeline: 1, End: branch}}}
		if branch == 0 { // its history has not been read yet
			old.History.Ancestors = nil
		}
		claimant.Follower, claimant.History = false, lsn.History{Timeline: 2, Ancestors: []lsn.Switch{{Timeline: 1, End: 300}}}
		if s := in.planAdoptExternalLeader(); s.Blocked != disputed {
			t.Errorf("the former leader's timeline began at %v: %+v", branch, s)
		}
		if advice := in.adviseOnMissingOrDuplicateLeader(); strings.HasPrefix(advice, "promote n1") != disputed {
			t.Errorf("the former leader's timeline began at %v: the advice is %q", branch, advice)
		}
	}
}

// A change is not recorded until the start LSN of the new timeline is known.
func TestRecordWaits(t *testing.T) {
	leader := Node{Address: "b", System: 7, Seen: 1, Timeline: 2, Asked: true}
	in := Input{
		Decree: Decree{Epoch: 3, System: 7, Leader: "b", Timeline: 2, Change: &Change{Trigger: Observed, Phase: Repoint, Old: "a", Timeline: 1}},
		Sights: []Sight{{Leader: "b", Timeline: 2}}, Nodes: []Node{leader},
	}
	if s := Next(in); s.Do != Wait || s.Phase != Record {
		t.Errorf("while it is asked: %+v", s)
	}
	in.Nodes[0].Asked = false
	if s := Next(in); s.Do != RecordChange {
		t.Errorf("when it is known: %+v", s)
	}
}

// A Patroni agent with a certificate from a private CA is trusted if PatroniCA holds that CA.
// Otherwise the failure is logged once.
func TestPatroniCertificate(t *testing.T) {
	agent := httptest.NewTLSServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path != "/patroni" {
			w.WriteHeader(http.StatusServiceUnavailable)
		}
		_, _ = w.Write([]byte(`{"role": "replica"}`))
	}))
	defer agent.Close()
	agent.Config.ErrorLog = slog.NewLogLogger(slog.DiscardHandler, 0)
	_, err := x509.SystemCertPool() // load the roots now: on a busy machine that exceeds the request timeout
	must(t, err)
	private := x509.NewCertPool()
	private.AddCert(agent.Certificate())
	for name, ca := range map[string]*x509.CertPool{"known": private, "not known": nil} {
		t.Run(name, func(t *testing.T) {
			var log lockedBuffer
			r := New(nil, Options{
				Settings: Settings{Timeout: time.Second}, Nodes: []string{"n1:1"}, PatroniCA: ca,
				Log: slog.New(slog.NewTextHandler(&log, nil)),
			})
			ctx, cancel := context.WithCancel(t.Context())
			var done sync.WaitGroup
			done.Go(func() { r.allProbes()[0].pollPatroni(ctx, agent.URL) })
			if ca != nil {
				eventually(t, "the denial is seen", func() bool { return r.allProbes()[0].snapshot().Denial != "" })
			} else {
				eventually(t, "the failure is logged", func() bool { return strings.Contains(log.String(), "certificate") })
				time.Sleep(400 * time.Millisecond) // long enough for two more requests
			}
			cancel()
			done.Wait()
			if lines := strings.Count(log.String(), "\n"); lines != map[bool]int{true: 1}[ca == nil] {
				t.Errorf("the log: %s", log.String())
			}
		})
	}
}

type lockedBuffer struct {
	mu sync.Mutex
	strings.Builder
}

func (b *lockedBuffer) Write(p []byte) (int, error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.Builder.Write(p)
}

func (b *lockedBuffer) String() string {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.Builder.String()
}

// startUnderPatroni returns a cluster that node 0 leads, and each Patroni agent's HTTP status, which is 0 for no response.
func startUnderPatroni(t *testing.T, timeout time.Duration) (*testCluster, []atomic.Int32) {
	answers := make([]atomic.Int32, 3)
	o := fastOptions()
	o.Mode, o.Timeout, o.Patroni = Observe, timeout, make(map[string]string)
	agent := func(i int) string {
		s := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			status := int(answers[i].Load())
			if status == 0 || r.URL.Path != "/primary" {
				panic(http.ErrAbortHandler)
			}
			w.WriteHeader(status)
		}))
		t.Cleanup(s.Close)
		return s.URL
	}
	w := &testCluster{t: t, cluster: pgtest.Start(t, twoFollowers)}
	w.nodes, w.options = w.cluster.Nodes(), o
	for i, n := range w.nodes {
		o.Patroni[n.Addr()] = agent(i)
		answers[i].Store(http.StatusServiceUnavailable)
	}
	w.startProxy()
	w.awaitBlocked("claims to be the leader, but Patroni denies it")
	answers[0].Store(http.StatusOK)
	w.awaitLeader(0, 1)
	return w, answers
}

// A Patroni agent can prevent a node from being the leader, but cannot make it the leader.
func TestObservePatroni(t *testing.T) {
	t.Parallel()
	w, answers := startUnderPatroni(t, time.Hour) // a server that is denied for this long is passed over
	answers[0].Store(0)                           // an unreachable agent denies nothing
	must(t, w.nodes[1].Promote(soon(t)))
	w.awaitBlocked(w.nodes[1].Addr() + " claims to be the leader, but Patroni denies it")
	answers[1].Store(http.StatusOK)
	w.awaitLeader(1, 2)
	if f := w.decider.Node.State().Failovers; len(f) != 1 || f[0].Trigger != string(Observed) {
		t.Errorf("failover history: %+v", f)
	}
}

func TestLeaderThatPatroniDeniesReturns(t *testing.T) {
	pgtest.Long(t)
	t.Parallel()
	w, answers := startUnderPatroni(t, time.Second)
	answers[0].Store(http.StatusServiceUnavailable)
	w.awaitBlocked("denies")
	if d := w.decider.Node.State().Decree; d.Leader != "" {
		t.Errorf("Patroni denies that anybody leads, and the decree is %+v", d)
	}
	answers[0].Store(0)
	w.awaitLeader(0, 1)
	if f := w.decider.Node.State().Failovers; len(f) != 1 || f[0].Trigger != string(Returned) || f[0].LostAtMost != 0 {
		t.Errorf("failover history: %+v", f)
	}
}
