//go:build torture

package main

import (
	"cmp"
	"context"
	"flag"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/lsnproxy/lsnproxy/internal/testkit/history"
)

// To repeat a failure from the round that failed, pass for example -seed 42 -from 7. With
// -artifacts the logs of failed rounds are kept.
var (
	firstRound     = flag.Int("from", 1, "number of the first production round")
	scenarioFilter = flag.String("trouble", "", "run only the scenarios whose name contains this text")
	stepTimeout    = flag.Duration("patience", 60*time.Second, "timeout for each step of a production round")
)

// production runs many failure scenarios against a site and collects the results.
type production struct {
	t        *testing.T
	seed     uint64
	settings failoverSettings
	sync     bool  // no acknowledged write may be lost
	site     *site // nil if the next round must create a new site

	failures           []string
	scenariosRun       []string
	writes             int
	lost               int
	downtimes          []time.Duration // time from each fault until every proxy accepted a write
	unavoidableOutages int             // outages in which no server could safely accept writes
	avoidableOutages   int             // outages in which a server could have accepted writes
}

// TestTortureProduction checks that with durability sync no acknowledged write is lost, and that
// writes resume whenever a live standby is known to have all of them.
func TestTortureProduction(t *testing.T) {
	runProduction(t, failoverSettings{"promote", "sync"}, cmp.Or(*rounds, 30))
}

// TestTortureProductionAsync checks that with durability async writes always resume, that the
// failover record covers every lost write, and that the writer is notified.
func TestTortureProductionAsync(t *testing.T) {
	runProduction(t, failoverSettings{"promote", "async"}, cmp.Or(*rounds, 30))
}

// TestTortureProductionControl misconfigures the proxies, to show that the checks detect lost
// writes and avoidable outages.
func TestTortureProductionControl(t *testing.T) {
	for _, name := range []string{scenarioCopiedName, scenarioSharedName} {
		p := newProduction(t, failoverSettings{"promote", "async"})
		p.sync = true
		p.runRound(1, scenarioNamed(name))
		if p.lost == 0 {
			t.Errorf("%s, with durability async: nothing was found lost", name)
		}
		p.discardSite()
	}
	p := newProduction(t, failoverSettings{"observe", "sync"})
	p.runRound(1, scenarioNamed(scenarioLeaderKilled))
	if p.avoidableOutages == 0 {
		t.Error("in observe mode no avoidable outage was detected")
	}
}

func newProduction(t *testing.T, o failoverSettings) *production {
	p := &production{t: t, seed: cmp.Or(*seed, rand.Uint64()), settings: o, sync: o.durability == "sync"}
	t.Logf("seed %d", p.seed)
	return p
}

func runProduction(t *testing.T, o failoverSettings, rounds int) {
	p := newProduction(t, o)
	for i := *firstRound; i < *firstRound+rounds && t.Context().Err() == nil; i++ {
		p.runRound(i, p.scenarioFor(i))
	}
	p.report()
}

// scenarioFor returns the scenario of a round. All scenarios run once in random order before any
// repeats, and each such pass uses a new site.
func (p *production) scenarioFor(number int) scenario {
	kinds := slices.DeleteFunc(slices.Clone(scenarios), func(t scenario) bool { return !strings.Contains(t.name, *scenarioFilter) })
	deck, i := (number-1)/len(kinds), (number-1)%len(kinds)
	if i == 0 {
		p.discardSite()
	}
	return kinds[rand.New(rand.NewPCG(p.seed, uint64(deck))).Perm(len(kinds))[i]]
}

// discardSite closes the site, so that the next round creates a new one.
func (p *production) discardSite() {
	if p.site != nil {
		p.site.close()
	}
	p.site = nil
}

func (p *production) report() {
	slices.Sort(p.downtimes)
	if n := len(p.downtimes); n > 0 {
		p.t.Logf("writable again after: median %v, longest %v; all: %v", p.downtimes[n/2], p.downtimes[n-1], p.downtimes)
	}
	kinds := make(map[string]int)
	for _, name := range p.scenariosRun {
		kinds[name]++
	}
	for _, name := range slices.Sorted(maps.Keys(kinds)) {
		p.t.Logf("%d times: %s", kinds[name], name)
	}
	p.t.Logf("%s, seed %d: %d rounds, %d acknowledged writes, %d lost; outages: %d right, %d wrong; %d faults",
		p.settings.durability, p.seed, len(p.scenariosRun), p.writes, p.lost, p.unavoidableOutages, p.avoidableOutages, len(p.failures))
	for _, w := range p.failures {
		p.t.Error(w)
	}
}

// round is one failure scenario under a workload, including the recovery.
type round struct {
	*production
	*site
	number   int
	scenario scenario
	rng      *rand.Rand
	began    time.Time // when the workload started

	leader     *server
	rule       syncRule
	events     []string
	ambiguity  string                        // why it cannot be known which standby has the commits, if so
	undo       []func(context.Context) error // undo the faults; run in reverse order
	mustRejoin []*server                     // servers that certainly need `lsnproxy rejoin`
	exhausted  []*server                     // servers whose connection slots are all taken
	outages    []outage
}

func (r *round) logf(format string, args ...any) {
	r.events = append(r.events, fmt.Sprintf("%.1fs ", time.Since(r.began).Seconds())+fmt.Sprintf(format, args...))
}

// failf records a failure and lets the round continue.
func (r *round) failf(format string, args ...any) {
	text := fmt.Sprintf("round %d (%s): ", r.number, r.scenario.name) + fmt.Sprintf(format, args...)
	r.failures = append(r.failures, text)
	r.t.Logf("WRONG: %s", text)
}

// runRound runs one round and checks its result. It discards a site that could not be repaired.
func (p *production) runRound(number int, kind scenario) {
	rng := rand.New(rand.NewPCG(p.seed, uint64(number)<<32))
	if p.site == nil {
		p.site = startSite(p.t, p.settings, (number-1)/len(scenarios)%2 == 1)
	}
	r := &round{production: p, site: p.site, number: number, scenario: kind, rng: rng, began: time.Now()}
	p.scenariosRun = append(p.scenariosRun, kind.name)
	before := len(p.failures)
	ctx, cancel := context.WithCancel(p.t.Context())
	defer cancel()
	var addresses []string
	for _, m := range r.proxies.Members {
		addresses = append(addresses, m.ClientAddr)
	}
	result, err := history.Run(ctx, history.Options{
		Addresses: addresses, User: "app", Password: "secret", Database: "app",
		Sessions: 9, Duration: time.Hour, Pause: 20 * time.Millisecond, Timeout: 40 * time.Second, Seed: rng.Uint64(),
		Token: "lsnproxy.token", MoveEvery: 50, EndsSession: []string{"LS001", "LS003"},
		Ready: r.prepare,
		InjectFaults: func(ctx context.Context) error {
			defer cancel()
			return r.runScenario(ctx)
		},
	})
	if err != nil {
		r.failf("did not complete: %v", err)
	}
	if result != nil {
		r.checkResult(result, err == nil)
	}
	if len(p.failures) > before || err != nil {
		r.saveLogs()
	}
	p.t.Logf("round %d, %s, rule %q, configuration apart %v\n    %s", number, kind.name, r.rule, r.separateConfig, strings.Join(r.events, "\n    "))
	if err != nil {
		p.discardSite()
	}
}

// checkResult checks the sessions' reads, the outages and the acknowledged writes. It looks for
// lost writes only if the round completed, because that needs a leader.
func (r *round) checkResult(result *history.Result, completed bool) {
	forbidden := []history.Fault{history.Stale, history.Backward}
	if r.sync {
		forbidden = append(forbidden, history.Unwritten, history.Forked)
	}
	for _, f := range forbidden {
		if n := result.Faults[f]; n > 0 {
			i := slices.IndexFunc(result.Violations, func(v history.Violation) bool { return v.Fault == f })
			r.failf("%d times, such as %v", n, result.Violations[i])
		}
	}
	for i := range r.outages {
		o := &r.outages[i]
		if who := o.whyAvoidable(result.Events, r.sync); who != "" {
			r.avoidableOutages++
			r.failf("nobody took writes for %v, and yet %s; the proxies: %s", o.duration.Round(time.Second), who, o.proxyStatus)
		} else {
			r.unavoidableOutages++
		}
	}
	for _, e := range result.Events {
		if e.Kind != history.Read && e.Outcome == history.Acked {
			r.writes++
		}
	}
	r.logf("%d sessions, %d writes tried; errors %v, ends %v", result.Sessions, result.Writes, result.Errors, countValues(result.EndReasons))
	if !completed {
		return
	}
	lost := findLostWrites(result.Events, mustReadRowVersions(r.t, r.leader.url("postgres", "app")))
	r.lost += len(lost)
	if r.sync && len(lost) > 0 {
		r.failf("%d acknowledged writes lost, such as %v", len(lost), lost[0])
	}
	if !r.sync {
		r.checkLossesReported(result, lost)
	}
}

// checkLossesReported checks every lost write against the recorded failovers and the errors that
// sessions received.
func (r *round) checkLossesReported(result *history.Result, lost []history.Event) {
	s, err := r.proxies.Status(r.t.Context())
	if err != nil {
		r.failf("no record: %v", err)
		return
	}
	a := lossEvidence{history: readTimelineHistory(r.t, r.leader.data, s.Cluster.Decree.Timeline), failovers: s.Cluster.Failovers, ends: result.EndReasons, reportsLoss: func(token string) bool {
		return tokenReportsLossAt(r.t.Context(), "postgres://app:secret@"+r.proxies.Members[0].ClientAddr+"/app?sslmode=disable", token)
	}}
	wrong, told := a.checkLosses(lost)
	if len(wrong) > 0 {
		r.failf("%d of %d acknowledged writes that were lost are not accounted for, such as: %s", len(wrong), len(lost), wrong[0])
	}
	if len(lost) > 0 {
		r.logf("%d acknowledged writes lost; told: %v", len(lost), told)
	}
}
