package election

import (
	"encoding/json"
	"slices"
	"testing"
	"time"
)

func without(all []string, id string) []string {
	return slices.DeleteFunc(slices.Clone(all), func(o string) bool { return o == id })
}

// runFor runs the simulation for the given virtual time.
func (w *world) runFor(d time.Duration) {
	for end := w.now + d; w.now < end; {
		w.runNextEvent()
	}
}

// After the coordinator is cut off, its successor's wait for earlier leases ends one lease duration
// after the cut, not after the election. If the other voter runs a version that sends no report,
// the wait counts from the election.
func TestWaitForEarlierLeases(t *testing.T) {
	hold := new(world).settings().hold
	for seed := range uint64(10) {
		for _, reports := range []bool{true, false} {
			w := newWorld(t, seed)
			w.heal()
			w.runFor(2 * hold)
			old := slices.IndexFunc(w.proxies, func(p *proxy) bool { return p.core.isCoordinator() })
			for i, p := range w.proxies {
				w.cut[[2]int{old, i}], w.cut[[2]int{i, old}] = true, true
				if !reports {
					p.spy = removeEarlierTermsReport
				}
			}
			cut := w.now
			var elected time.Duration
			for fenced := false; !fenced && w.now < cut+10*hold; w.runNextEvent() {
				for i, p := range w.proxies {
					if i != old && p.core.isRaftLeader() {
						if elected == 0 {
							elected = w.now
						}
						fenced = p.core.haveWritesStoppedBefore(0)
					}
				}
			}
			if late := w.now - cut - hold; reports && late > 2*simHeartbeat {
				t.Errorf("seed %d: the wait ended %v too late", seed, late)
			}
			if waited := w.now - elected; !reports && (waited < simLease || waited > 2*hold) {
				t.Errorf("seed %d: without reports, the wait ended %v after the election", seed, waited)
			}
			for _, v := range w.violations {
				t.Error(v)
			}
		}
	}
}

// removeEarlierTermsReport rewrites a lease request in place, as an older version would send it.
func removeEarlierTermsReport(m outgoingMessage) {
	h, body, _ := decodeMessage(m.body)
	var r leaseRequest
	if h.kind != kindLeaseRequest || json.Unmarshal(body, &r) != nil {
		return
	}
	r.EarlierTerms = earlierTermsReport{}
	for i := copy(body, mustMarshalJSON(r)); i < len(body); i++ {
		body[i] = ' '
	}
}

// The wait never counts from before a voter change or a restart, and reports count only if they come
// from voters in the coordinator's term.
func TestEarlierTermsReports(t *testing.T) {
	w := newWorld(t, 1)
	w.heal()
	w.runFor(5 * simLease)
	c := w.proxies[slices.IndexFunc(w.proxies, func(p *proxy) bool { return p.core.isCoordinator() })].core
	other, _ := c.state.voterRaftID(without([]string{"p0", "p1", "p2"}, c.self.id)[0])
	term, s := c.coordinator.term, time.Second
	for name, x := range map[string]struct {
		voter         uint64
		report        earlierTermsReport
		votersChanged time.Duration // how long ago
		want          time.Duration // how long ago
	}{
		"the later report counts": {other, earlierTermsReport{term, 2 * s}, 9 * s, 2 * s},
		"own report is later":     {other, earlierTermsReport{term, 5 * s}, 9 * s, 3 * s},
		"voter change":            {other, earlierTermsReport{term, 2 * s}, s, s},
		"older term":              {other, earlierTermsReport{term - 1, 2 * s}, 9 * s, 0},
		"not a voter":             {other + 1, earlierTermsReport{term, 2 * s}, 9 * s, 0},
		"negative duration":       {other, earlierTermsReport{term, -1 << 63}, 9 * s, 0},
	} {
		clear(c.coordinator.lastConfirmed)
		c.coordinator.earlierLeasesBegan, c.votersSince = c.now, c.now-x.votersChanged
		c.applyEarlierTermsReport(c.self.number, earlierTermsReport{term, 3 * s})
		c.applyEarlierTermsReport(x.voter, x.report)
		if got := c.now - c.coordinator.earlierLeasesBegan; got != x.want {
			t.Errorf("%s: the wait began %v ago, want %v", name, got, x.want)
		}
	}

	p := w.proxies[0]
	p.core = nil
	w.start(p)
	if r := p.core.buildEarlierTermsReport(); r.Term != term || r.Idle != 0 {
		t.Errorf("a restarted voter reports %+v", r)
	}
}
