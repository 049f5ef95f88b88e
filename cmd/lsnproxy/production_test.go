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

// What has failed can be played again from the round that failed: -seed 42 -from 7. With
// -artifacts the logs of such rounds are kept.
var (
	from     = flag.Int("from", 1, "the production rounds begin with this one")
	only     = flag.String("trouble", "", "they are all about troubles with this in their name")
	patience = flag.Duration("patience", 60*time.Second, "how long a production site may take for what should take seconds")
)

// production is many rounds of misfortune at a site, and what was found wrong.
type production struct {
	t     *testing.T
	seed  uint64
	terms terms
	sync  bool  // nothing that was acknowledged may be lost
	site  *site // nil: the next round begins with a new one

	wrong     []string
	troubles  []string
	writes    int
	lost      int
	gaps      []time.Duration // from the misfortune until every proxy took a new session's write
	blocked   int             // outages that were right
	unblocked int             // outages that were not
}

// TestTortureProduction: with durability sync no acknowledged write is ever lost, and
// somebody takes writes as long as a standby that has them all lives and can be known to.
func TestTortureProduction(t *testing.T) {
	playProduction(t, terms{"promote", "sync"}, cmp.Or(*rounds, 30))
}

// TestTortureProductionAsync: with async somebody always takes writes. What is lost the
// record covers, and whoever wrote it is told.
func TestTortureProductionAsync(t *testing.T) {
	playProduction(t, terms{"promote", "async"}, cmp.Or(*rounds, 30))
}

// TestTortureProductionControl: the same rounds find what is wrong when the proxies are
// told to do it.
func TestTortureProductionControl(t *testing.T) {
	for _, name := range []string{copiedName, sharedName} {
		p := newProduction(t, terms{"promote", "async"})
		p.sync = true
		p.play(1, troubleCalled(name))
		if p.lost == 0 {
			t.Errorf("%s, with durability async: nothing was found lost", name)
		}
		p.leave()
	}
	p := newProduction(t, terms{"observe", "sync"})
	p.play(1, troubleCalled(killed))
	if p.unblocked == 0 {
		t.Error("nobody promotes anybody, and no outage was found wrong")
	}
}

func newProduction(t *testing.T, o terms) *production {
	p := &production{t: t, seed: cmp.Or(*seed, rand.Uint64()), terms: o, sync: o.durability == "sync"}
	t.Logf("seed %d", p.seed)
	return p
}

func playProduction(t *testing.T, o terms, rounds int) {
	p := newProduction(t, o)
	for i := *from; i < *from+rounds && t.Context().Err() == nil; i++ {
		p.play(i, p.trouble(i))
	}
	p.report()
}

// trouble is that of a round: each kind comes once before any comes again, then at another
// site.
func (p *production) trouble(number int) trouble {
	kinds := slices.DeleteFunc(slices.Clone(troubles), func(t trouble) bool { return !strings.Contains(t.name, *only) })
	deck, i := (number-1)/len(kinds), (number-1)%len(kinds)
	if i == 0 {
		p.leave()
	}
	return kinds[rand.New(rand.NewPCG(p.seed, uint64(deck))).Perm(len(kinds))[i]]
}

// leave gives the site up: the next round begins with a new one.
func (p *production) leave() {
	if p.site != nil {
		p.site.close()
	}
	p.site = nil
}

func (p *production) report() {
	slices.Sort(p.gaps)
	if n := len(p.gaps); n > 0 {
		p.t.Logf("writable again after: median %v, longest %v; all: %v", p.gaps[n/2], p.gaps[n-1], p.gaps)
	}
	kinds := make(map[string]int)
	for _, name := range p.troubles {
		kinds[name]++
	}
	for _, name := range slices.Sorted(maps.Keys(kinds)) {
		p.t.Logf("%d times: %s", kinds[name], name)
	}
	p.t.Logf("%s, seed %d: %d rounds, %d acknowledged writes, %d lost; outages: %d right, %d wrong; %d faults",
		p.terms.durability, p.seed, len(p.troubles), p.writes, p.lost, p.blocked, p.unblocked, len(p.wrong))
	for _, w := range p.wrong {
		p.t.Error(w)
	}
}

// round is one misfortune under a workload, and how all came right again.
type round struct {
	*production
	*site
	number  int
	trouble trouble
	rng     *rand.Rand
	began   time.Time // the workload

	leader  *server
	rule    rule
	story   []string
	doubt   string                        // why nobody can know who has what
	undo    []func(context.Context) error // of what was done to servers, the last first
	strayed []*server                     // have to rejoin for certain
	filled  []*server                     // applications hold all their connections
	outages []outage
}

func (r *round) tell(format string, args ...any) {
	r.story = append(r.story, fmt.Sprintf("%.1fs ", time.Since(r.began).Seconds())+fmt.Sprintf(format, args...))
}

// fault notes something wrong. The round goes on.
func (r *round) fault(format string, args ...any) {
	text := fmt.Sprintf("round %d (%s): ", r.number, r.trouble.name) + fmt.Sprintf(format, args...)
	r.wrong = append(r.wrong, text)
	r.t.Logf("WRONG: %s", text)
}

// play plays one round and judges it. A site that cannot be put right is given up.
func (p *production) play(number int, kind trouble) {
	rng := rand.New(rand.NewPCG(p.seed, uint64(number)<<32))
	if p.site == nil {
		p.site = openSite(p.t, p.terms, (number-1)/len(troubles)%2 == 1)
	}
	r := &round{production: p, site: p.site, number: number, trouble: kind, rng: rng, began: time.Now()}
	p.troubles = append(p.troubles, kind.name)
	before := len(p.wrong)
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
		Ready: r.ready,
		Meanwhile: func(ctx context.Context) error {
			defer cancel()
			return r.happen(ctx)
		},
	})
	if err != nil {
		r.fault("not brought to its end: %v", err)
	}
	if result != nil {
		r.judge(result, err == nil)
	}
	if len(p.wrong) > before || err != nil {
		r.keepLogs()
	}
	p.t.Logf("round %d, %s, rule %q, configuration apart %v\n    %s", number, kind.name, r.rule, r.apart, strings.Join(r.story, "\n    "))
	if err != nil {
		p.leave()
	}
}

// judge holds what the sessions saw, what was acknowledged and who could have taken writes
// against each other; whole says that there is a leader to ask.
func (r *round) judge(result *history.Result, whole bool) {
	wrong := []history.Fault{history.Stale, history.Backward}
	if r.sync {
		wrong = append(wrong, history.Unwritten, history.Forked)
	}
	for _, f := range wrong {
		if n := result.Faults[f]; n > 0 {
			i := slices.IndexFunc(result.Violations, func(v history.Violation) bool { return v.Fault == f })
			r.fault("%d times, such as %v", n, result.Violations[i])
		}
	}
	for i := range r.outages {
		o := &r.outages[i]
		if who := o.wrong(result.Events, r.sync); who != "" {
			r.unblocked++
			r.fault("nobody took writes for %v, and yet %s; the proxies: %s", o.lasted.Round(time.Second), who, o.said)
		} else {
			r.blocked++
		}
	}
	for _, e := range result.Events {
		if e.Kind != history.Read && e.Outcome == history.Acked {
			r.writes++
		}
	}
	r.tell("%d sessions, %d writes tried; errors %v, ends %v", result.Sessions, result.Writes, result.Errors, counted(result.Ends))
	if !whole {
		return
	}
	lost := lostWrites(result.Events, contentOf(r.t, r.leader.url("postgres", "app")))
	r.lost += len(lost)
	if r.sync && len(lost) > 0 {
		r.fault("%d acknowledged writes lost, such as %v", len(lost), lost[0])
	}
	if !r.sync {
		r.account(result, lost)
	}
}

// account holds the record, and what the sessions were told, against what was lost.
func (r *round) account(result *history.Result, lost []history.Event) {
	s, err := r.proxies.Status(r.t.Context())
	if err != nil {
		r.fault("no record: %v", err)
		return
	}
	a := account{past: pastOf(r.t, r.leader.data, s.Cluster.Decree.Timeline), changes: s.Cluster.Failovers, ends: result.Ends, tell: func(token string) bool {
		return tellsOf(r.t.Context(), "postgres://app:secret@"+r.proxies.Members[0].ClientAddr+"/app?sslmode=disable", token)
	}}
	wrong, told := a.of(lost)
	if len(wrong) > 0 {
		r.fault("%d of %d acknowledged writes that were lost are not accounted for, such as: %s", len(wrong), len(lost), wrong[0])
	}
	if len(lost) > 0 {
		r.tell("%d acknowledged writes lost; told: %v", len(lost), told)
	}
}
