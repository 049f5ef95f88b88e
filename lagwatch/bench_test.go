package lagwatch

import (
	"fmt"
	"os"
	"slices"
	"syscall"
	"testing"
	"time"

	"github.com/lsnproxy/lsnproxy/pgcluster"
	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
	"github.com/lsnproxy/lsnproxy/reactor"
	"github.com/lsnproxy/lsnproxy/topology"
)

// BenchmarkReadYourWrite repeatedly commits, obtains the token, and waits until the follower has
// replayed it. It reports the p50 and p99 of the time from the commit's acknowledgement to each of
// those two events.
func BenchmarkReadYourWrite(b *testing.B) {
	c := pgtest.Start(b, pgcluster.Options{Followers: 1, Settings: quietSettings})
	w := startWatcher(b, Options{}, c.Nodes()...)
	w.awaitStates("leader 0: usable usable")
	conn := dialNode(b, c.Leader())
	exec(b, conn, "CREATE TABLE kept (k bigint)")
	var tokens, reads []time.Duration
	for b.Loop() {
		exec(b, conn, "INSERT INTO kept VALUES (1)")
		acknowledged := time.Now()
		token := w.currentToken()
		tokens = append(tokens, time.Since(acknowledged))
		need, ready := replayCondition(1, token)
		w.awaitView("the follower has it", need, ready)
		reads = append(reads, time.Since(acknowledged))
	}
	for what, all := range map[string][]time.Duration{"token": tokens, "read": reads} {
		slices.Sort(all)
		b.ReportMetric(float64(all[len(all)/2].Microseconds()), what+"-p50-us")
		b.ReportMetric(float64(all[len(all)*99/100].Microseconds()), what+"-p99-us")
	}
	b.ReportMetric(float64(w.Stat().Nudges)/float64(b.N), "nudges/op")
}

// BenchmarkDemand reports the CPU time per sample and the samples per second while a read waits for
// one follower.
func BenchmarkDemand(b *testing.B) {
	c := pgtest.Start(b, pgcluster.Options{Followers: 1, Settings: quietSettings})
	w := startWatcher(b, Options{}, c.Nodes()...)
	w.awaitStates("leader 0: usable usable")
	first, cpu, begun := w.Stat().Nodes[1].Samples, processCPU(b), time.Now()
	for b.Loop() {
		w.awaitViewFor(100*time.Millisecond, Need{Followers: true, Node: -1}, func(*topology.View) bool { return false })
	}
	samples := float64(w.Stat().Nodes[1].Samples - first)
	b.ReportMetric(samples/time.Since(begun).Seconds(), "samples/s")
	b.ReportMetric(float64((processCPU(b)-cpu).Microseconds())/samples, "cpu-us/sample")
}

// leaderReader waits for one sample of the leader after another, as the reads of a session at level strong do.
type leaderReader struct {
	w     *testWatcher
	times int
	done  chan struct{}
}

func (r *leaderReader) Run(t *reactor.Task) {
	defer close(r.done)
	var since topology.Instant
	sampled := func(v *topology.View) bool { return v.Nodes[0].Sampled >= since }
	for range r.times {
		since = topology.Now()
		wait := r.w.AwaitTask(Need{Leader: true, Node: -1, Next: true}, sampled, t.Waker())
		t.Wait(time.Time{})
		wait.Cancel()
	}
}

// BenchmarkNextSample reports the CPU time of a sample of the leader on demand, in this process and on the server.
func BenchmarkNextSample(b *testing.B) {
	c := pgtest.Start(b, pgcluster.Options{Followers: 2, Settings: quietSettings})
	w := startWatcher(b, Options{}, c.Nodes()...)
	w.awaitStates("leader 0: usable usable usable")
	pid := queryValue[int](b, dialNode(b, c.Leader()), "SELECT pid FROM pg_stat_activity WHERE application_name = 'lsnproxy-watch' ORDER BY backend_start LIMIT 1")
	serverCPU := func() (ns float64) {
		stat, err := os.ReadFile(fmt.Sprintf("/proc/%d/schedstat", pid))
		must(b, err)
		_, err = fmt.Sscan(string(stat), &ns)
		must(b, err)
		return ns
	}
	r, loop := &leaderReader{w, b.N, make(chan struct{})}, w.engine.Loops()[0]
	proxy, server := processCPU(b), serverCPU()
	b.ReportAllocs()
	b.ResetTimer()
	loop.Post(func() { loop.Start(r) })
	<-r.done
	b.ReportMetric(float64(processCPU(b)-proxy)/1000/float64(b.N), "proxy-us/op")
	b.ReportMetric((serverCPU()-server)/1000/float64(b.N), "server-us/op")
}

func processCPU(b *testing.B) time.Duration {
	var r syscall.Rusage
	must(b, syscall.Getrusage(syscall.RUSAGE_SELF, &r))
	return time.Duration(r.Utime.Nano() + r.Stime.Nano())
}
