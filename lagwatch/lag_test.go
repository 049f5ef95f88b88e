package lagwatch

import (
	"testing"
	"time"

	"pgregory.net/rapid"

	"github.com/lsnproxy/lsnproxy/lsn"
	"github.com/lsnproxy/lsnproxy/topology"
)

const ms = topology.Instant(time.Millisecond)

func TestMeasureLag(t *testing.T) {
	tr := flushHistory{markInterval: 10 * time.Millisecond}
	if got := tr.measureLag(100, 100); got != (lag{bytes: topology.LagBytesUnknown, time: topology.LagUnknown}) {
		t.Errorf("with no leader seen the lag is %+v", got)
	}
	tr.recordFlushLSN(1000*ms, 100)
	tr.recordFlushLSN(1250*ms, 200)
	tr.recordFlushLSN(1500*ms, 300)
	for _, c := range []struct {
		at   lsn.LSN
		want lag
		why  string
	}{
		{300, lag{freshAsOf: 1500 * ms}, "level with the leader"},
		{301, lag{freshAsOf: 1500 * ms}, "ahead of the leader's last sample"},
		{299, lag{bytes: 1, time: 250 * time.Millisecond, freshAsOf: 1250 * ms}, "the leader was past it some time after the second sample"},
		{200, lag{bytes: 100, time: 250 * time.Millisecond, freshAsOf: 1250 * ms}, "level with the second sample"},
		{199, lag{bytes: 101, time: 500 * time.Millisecond, freshAsOf: 1000 * ms}, "just short of the second"},
		{100, lag{bytes: 200, time: 500 * time.Millisecond, freshAsOf: 1000 * ms}, "level with the first"},
		{99, lag{bytes: 201, time: topology.LagUnknown}, "older than all that was seen"},
	} {
		if got := tr.measureLag(c.at, c.at); got != c.want {
			t.Errorf("behind(%d) = %+v, want %+v: %s", c.at, got, c.want, c.why)
		}
	}
}

func TestIdleLeaderCausesNoLag(t *testing.T) {
	tr := flushHistory{markInterval: 10 * time.Millisecond}
	for at := topology.Instant(0); at < 3_600_000*ms; at += 250 * ms {
		tr.recordFlushLSN(at, 100)
	}
	if got := tr.measureLag(100, 100); got != (lag{freshAsOf: 3_599_750 * ms}) {
		t.Errorf("behind an idle leader: %+v", got)
	}
	tr.recordFlushLSN(3_600_000*ms, 108)
	if got := tr.measureLag(100, 100); got != (lag{bytes: 8, time: 250 * time.Millisecond, freshAsOf: 3_599_750 * ms}) {
		t.Errorf("after the first write in an hour: %+v", got)
	}
}

func TestUnfinishedRecordIsNoLag(t *testing.T) {
	tr := flushHistory{}
	tr.recordFlushLSN(1000*ms, 3*walPageSize)
	tr.recordFlushLSN(2000*ms, 20*walPageSize)
	for _, c := range []struct {
		at, received lsn.LSN
		late         bool
		why          string
	}{
		{20*walPageSize - 5000, 20 * walPageSize, false, "has all that was flushed, and its end may be part of a record"},
		{20*walPageSize - 5000, 20*walPageSize - 1, true, "has not received it all"},
		{20*walPageSize - maxPartialRecord, 20 * walPageSize, true, "more than a record is left to replay"},
	} {
		got := tr.measureLag(c.at, c.received)
		if (got.bytes > 0 || got.time > 0) != c.late {
			t.Errorf("%s: %+v", c.why, got)
		}
		if got.freshAsOf != 1000*ms {
			t.Errorf("%s: fresh as of %d", c.why, got.freshAsOf)
		}
	}
	tr.recordFlushLSN(3000*ms, 20*walPageSize+8)
	if got := tr.measureLag(20*walPageSize-5000, 20*walPageSize+8); got.bytes == 0 {
		t.Error("flushed up to the end of a record, and still no lag")
	}
}

func TestLagAfterFailover(t *testing.T) {
	tr := flushHistory{}
	tr.recordFlushLSN(1000*ms, 100)
	tr.recordFlushLSN(2000*ms, 500)
	tr.recordFlushLSN(3000*ms, 300) // the new leader lacks the WAL after 300
	if got := tr.measureLag(300, 300); got != (lag{freshAsOf: 3000 * ms}) {
		t.Errorf("level with the new leader: %+v", got)
	}
	if got := tr.measureLag(250, 250); got != (lag{bytes: 50, time: 2 * time.Second, freshAsOf: 1000 * ms}) {
		t.Errorf("behind the new leader: %+v", got)
	}
}

// TestTimeLagBounds checks that the lag in time is never understated, and is overstated by at most
// one mark interval plus one sampling interval.
func TestTimeLagBounds(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		gap := time.Duration(rapid.IntRange(0, 50).Draw(t, "gap"))
		tr := flushHistory{markInterval: gap}
		var truth []flushMark
		var longest time.Duration
		now := flushMark{at: 1, lsn: 1}
		for range rapid.IntRange(1, 300).Draw(t, "samples") {
			tr.recordFlushLSN(now.at, now.lsn)
			truth = append(truth, now)
			pause := rapid.IntRange(1, 40).Draw(t, "pause")
			longest = max(longest, time.Duration(pause))
			now.at += topology.Instant(pause)
			now.lsn += lsn.LSN(rapid.IntRange(0, 3).Draw(t, "bytes"))
		}
		at := lsn.LSN(rapid.IntRange(0, int(now.lsn)).Draw(t, "follower"))
		got := tr.measureLag(at, at)
		for _, was := range truth {
			if got.freshAsOf == was.at && was.lsn > at {
				t.Fatalf("fresh as of %d, when the leader was at %v", got.freshAsOf, was.lsn)
			}
		}
		latest := truth[len(truth)-1]
		// Find the first sample with an LSN beyond the follower's. The leader passed the follower's
		// LSN between that sample and the previous one.
		passed := latest.at
		for i := len(truth) - 1; i >= 0 && truth[i].lsn > at; i-- {
			passed = truth[i].at
		}
		least := latest.at.Since(passed)
		if got.time < least {
			t.Fatalf("lag %v is shorter than %v", got.time, least)
		}
		if len(truth) <= maxMarks && at >= 1 && got.time > least+gap+longest {
			t.Fatalf("lag %v, more than %v + gap %v + pause %v", got.time, least, gap, longest)
		}
	})
}

func TestLagStatusTransitions(t *testing.T) {
	l := lagLimits{bytes: 1000, time: time.Second, stablePeriod: 500 * time.Millisecond}
	usable := lagStatus{state: topology.Usable}
	lagging := lagStatus{state: topology.Lagging}
	unjudged := lagStatus{}
	const second = time.Second
	for _, c := range []struct {
		name string
		was  lagStatus
		lag  lag
		now  topology.Instant
		want lagStatus
		why  string
	}{
		{"level", usable, lag{bytes: 0, time: 0}, 1, usable, ""},
		{"at the limit", usable, lag{bytes: 1000, time: second}, 1, usable, ""},
		{"bytes over", usable, lag{bytes: 1001, time: 0}, 1, lagging, "1001 bytes behind, limit 1000"},
		{"time over", usable, lag{bytes: 1, time: second + 1}, 1, lagging, "1.001s behind, limit 1s"},
		{"time not known", usable, lag{bytes: 1, time: topology.LagUnknown}, 1, lagging, "lag in time is not known yet"},
		{"nothing known", usable, lag{bytes: topology.LagBytesUnknown, time: topology.LagUnknown}, 1, lagging, "lag in bytes is not known yet"},

		{"first judgement, level", unjudged, lag{bytes: 0, time: 0}, 1, usable, ""},
		{"first judgement, near the limit", unjudged, lag{bytes: 999, time: 0}, 1, usable, ""},
		{"first judgement, over", unjudged, lag{bytes: 1001, time: 0}, 1, lagging, "1001 bytes behind, limit 1000"},
		{"first judgement, time not known", unjudged, lag{bytes: 1, time: topology.LagUnknown}, 1, unjudged, "lag in time is not known yet"},

		{"first judgement, bytes over, time not known", unjudged, lag{bytes: 1001, time: topology.LagUnknown}, 1, lagging, "1001 bytes behind, limit 1000"},

		{"paused", usable, lag{paused: true}, 1, lagging, "WAL replay is paused"},
		{"still paused", lagging, lag{paused: true}, 1, lagging, "WAL replay is paused"},
		{"no receiver for a moment", usable, lag{disconnectedFor: second}, 1, usable, ""},
		{"no receiver", usable, lag{disconnectedFor: second + 1}, 1, lagging, "WAL receiver has been disconnected for 1.001s, limit 1s"},

		{"still over", lagging, lag{bytes: 5000, time: 0}, 1, lagging, "5000 bytes behind, limit 1000"},
		{"between half and the limit", lagging, lag{bytes: 501, time: 0}, 1, lagging, "catching up, but lag is still above half of the limit: 501 bytes behind, limit 500"},
		{"time between half and the limit", lagging, lag{bytes: 1, time: 501 * time.Millisecond}, 1, lagging, "catching up, but lag is still above half of the limit: 501ms behind, limit 500ms"},
		{
			"first under half", lagging,
			lag{bytes: 500, time: 0},
			7 * ms,
			lagStatus{topology.Lagging, 7 * ms},
			"caught up; waiting for lag to stay low",
		},
		{
			"under half for a while",
			lagStatus{topology.Lagging, 7 * ms},
			lag{bytes: 0, time: 0},
			506 * ms,
			lagStatus{topology.Lagging, 7 * ms},
			"caught up; waiting for lag to stay low",
		},
		{"under half for long enough", lagStatus{topology.Lagging, 7 * ms}, lag{bytes: 0, time: 0}, 507 * ms, usable, ""},
		{
			"a relapse starts over",
			lagStatus{topology.Lagging, 7 * ms},
			lag{bytes: 501, time: 0},
			507 * ms,
			lagging, "catching up, but lag is still above half of the limit: 501 bytes behind, limit 500",
		},
	} {
		got, why := l.computeLagStatus(c.was, c.lag, c.now)
		if got != c.want || why != c.why {
			t.Errorf("%s: %+v %q, want %+v %q", c.name, got, why, c.want, c.why)
		}
	}
}

// TestReceiverDisconnectedTime checks that the brief connections of a refused WAL receiver do not
// reset its disconnected time.
func TestReceiverDisconnectedTime(t *testing.T) {
	r := receiverState{}
	for _, c := range []struct {
		now   topology.Instant
		there bool
		want  time.Duration
		why   string
	}{
		{1000, false, 0, "never seen before"},
		{1100, false, 100, "missing"},
		{1200, true, 200, "there, perhaps for a moment"},
		{1205, false, 205, "it was"},
		{1300, true, 300, "there again"},
		{1349, true, 349, "not for long enough"},
		{1350, true, 0, "it has come to stay"},
		{1450, true, 0, "there"},
		{1550, false, 100, "missing since it was seen last"},
	} {
		if got := r.recordConnectionState(c.there, c.now, 50); got != c.want {
			t.Errorf("%d: missing for %d, want %d: %s", c.now, got, c.want, c.why)
		}
	}
}

func TestNoLimits(t *testing.T) {
	for _, was := range []topology.State{topology.Unknown, topology.Usable} {
		got, why := lagLimits{}.computeLagStatus(lagStatus{state: was}, lag{bytes: topology.LagBytesUnknown, time: topology.LagUnknown}, 1)
		if got.state != topology.Usable || why != "" {
			t.Errorf("without limits, from %v: %v %q", was, got, why)
		}
	}
}
