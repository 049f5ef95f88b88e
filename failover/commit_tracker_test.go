package failover

import (
	"fmt"
	"testing"
	"time"

	"github.com/lsnproxy/lsnproxy/lsn"
	"github.com/lsnproxy/lsnproxy/topology"
)

const testSampleInterval = 500 * time.Millisecond

// sampleFor gives the tracker samples of a healthy, idle leader with two quorum standbys, each modified
// by change. Like commitChecker, it omits the waiters unless the tracker asks for them.
func (t *commitTracker) sampleFor(d time.Duration, change func(i lsn.LSN, s *commitSample)) CommitProblem {
	for i := range lsn.LSN(d / testSampleInterval) {
		s := commitSample{
			at: max(t.last.at, topology.Instant(time.Hour)) + topology.Instant(testSampleInterval), inserted: 1000, flushed: 1000,
			level: "on", names: "ANY 1 (a, b)", standbyFlushed: []lsn.LSN{1000, 1000}, standbyReplayed: []lsn.LSN{1000, 1000},
		}
		change(i, &s)
		if !t.needsWaiters(&s) {
			s.walWaiters, s.syncWaiters = 0, nil
		}
		t.addSample(s)
	}
	return t.currentProblem(t.last.at)
}

func TestCommitTracker(t *testing.T) {
	healthy := func(lsn.LSN, *commitSample) {}
	noStandbys := func(s *commitSample) { s.standbyFlushed, s.standbyReplayed = nil, nil }
	for _, c := range []struct {
		name   string
		want   CommitCause
		change func(i lsn.LSN, s *commitSample)
	}{
		{"idle", "", healthy},
		{"an open transaction has unflushed WAL", "", func(_ lsn.LSN, s *commitSample) { s.inserted = 2000 }},
		{"busy", "", func(i lsn.LSN, s *commitSample) {
			s.inserted, s.flushed, s.standbyFlushed[0] = 9000, 1100+i, 1000+i
			s.walWaiters, s.syncWaiters = 50, []string{fmt.Sprint(i)}
		}},
		{"a slow disk", "", func(i lsn.LSN, s *commitSample) { s.names, s.inserted, s.flushed, s.walWaiters = "", 9000, 1000+i/5, 9 }},
		{"a hung disk", CauseWALFlush, func(_ lsn.LSN, s *commitSample) { s.inserted, s.walWaiters = 2000, 1 }},
		{"one of two quorum standbys hangs", "", func(_ lsn.LSN, s *commitSample) { s.standbyFlushed[0] = 900 }},
		{"one of two required standbys hangs", CauseStandbys, func(_ lsn.LSN, s *commitSample) { s.names, s.standbyFlushed[0] = "2 (a, b)", 900 }},
		{"both standbys hang while WAL grows", CauseStandbys, func(i lsn.LSN, s *commitSample) { s.flushed += 1 + i }},
		{"no standby", CauseStandbys, func(_ lsn.LSN, s *commitSample) { noStandbys(s) }},
		{"no standby is needed by default", "", func(_ lsn.LSN, s *commitSample) { noStandbys(s); s.level = "local" }},
		{"a session needs a standby", CauseStandbys, func(_ lsn.LSN, s *commitSample) { noStandbys(s); s.level, s.syncWaiters = "local", []string{"x"} }},
		{"standbys lag but advance", CauseSlow, func(i lsn.LSN, s *commitSample) {
			s.flushed, s.standbyFlushed[0], s.syncWaiters = 9000, 1000+i, []string{fmt.Sprint(i / 8)}
		}},
		{"replay is paused", "", func(_ lsn.LSN, s *commitSample) { s.standbyReplayed = []lsn.LSN{1, 1} }},
		{"replay is paused with remote_apply", CauseReplay, func(_ lsn.LSN, s *commitSample) {
			s.level, s.standbyReplayed, s.syncWaiters = "remote_apply", []lsn.LSN{1, 1}, []string{"x"}
		}},
		{"read-only", CauseReadOnly, func(_ lsn.LSN, s *commitSample) { s.readOnly = true }},
	} {
		t.Run(c.name, func(t *testing.T) {
			tracker := commitTracker{timeout: DefaultTimeout}
			if p := tracker.sampleFor(2*time.Second, c.change); p.Cause != "" {
				t.Errorf("after 2 s: %+v", p)
			}
			tracker.sampleFor(time.Second, healthy)
			if p := tracker.sampleFor(5*time.Second, c.change); p.Cause != c.want {
				t.Errorf("after 5 s: %+v, want %q", p, c.want)
			}
			if p := tracker.currentProblem(tracker.last.at + topology.Instant(2*DefaultTimeout)); p.Cause != "" {
				t.Errorf("from an old sample: %+v", p)
			}
			if p := tracker.sampleFor(testSampleInterval, healthy); p.Cause != "" {
				t.Errorf("after recovery: %+v", p)
			}
		})
	}
}

func TestCrashLoop(t *testing.T) {
	for _, c := range []struct {
		name     string
		every    lsn.LSN // samples between two starts
		restarts bool
		want     CommitCause
	}{
		{"crashes", 4, false, CauseCrashes},
		{"rare crashes", 100, false, ""},
		{"restarts", 4, true, ""},
	} {
		tracker := commitTracker{timeout: DefaultTimeout}
		p := tracker.sampleFor(time.Duration(6*c.every+1)*testSampleInterval, func(i lsn.LSN, s *commitSample) {
			if s.postmasterStart, s.checkpointerStart = 1, 1+int64(i/c.every); c.restarts {
				s.postmasterStart = s.checkpointerStart
			}
		})
		if p.Cause != c.want || c.want != "" && p.For != 10*time.Second {
			t.Errorf("%s: %+v", c.name, p)
		}
		if p := tracker.sampleFor(7*time.Second, func(lsn.LSN, *commitSample) {}); p.Cause != "" {
			t.Errorf("%s, and then none: %+v", c.name, p)
		}
	}
}
