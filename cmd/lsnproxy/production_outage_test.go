//go:build torture

package main

import (
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/lsnproxy/lsnproxy/internal/testkit/history"
)

// syncRule is what synchronous_standby_names says: so many of those have each commit.
type syncRule struct {
	first bool // the first of those that are there, or any
	count int
	names []string
}

func (r syncRule) String() string {
	if r.count == 0 {
		return ""
	}
	method := "ANY"
	if r.first {
		method = "FIRST"
	}
	return fmt.Sprintf("%s %d (%s)", method, r.count, strings.Join(r.names, ", "))
}

var syncRulePattern = regexp.MustCompile(`(?i)^(ANY|FIRST) (\d+) \((.*)\)$`)

// parseSyncRule reads what String wrote, or the proxies. "" and what is in another form give no rule.
func parseSyncRule(text string) syncRule {
	m := syncRulePattern.FindStringSubmatch(text)
	if m == nil {
		return syncRule{}
	}
	count, _ := strconv.Atoi(m[2])
	r := syncRule{first: strings.EqualFold(m[1], "FIRST"), count: count}
	for name := range strings.SplitSeq(m[3], ",") {
		r.names = append(r.names, strings.Trim(name, ` "`))
	}
	return r
}

// commitsWithout reports whether commits do while these do not confirm any, but are connected.
func (r syncRule) commitsWithout(stalled []string) bool {
	names := r.names
	if r.first && len(names) > r.count {
		names = names[:r.count]
	}
	return len(without(names, stalled...)) >= r.count
}

func without(all []string, except ...string) []string {
	return slices.DeleteFunc(slices.Clone(all), func(s string) bool { return slices.Contains(except, s) })
}

// outage is a time in which no new session could write, as the servers were in it.
type outage struct {
	at           time.Duration // when they were looked at, since the workload began
	duration     time.Duration // until then
	proxyStatus  string        // by the proxies
	ambiguity    string        // why nobody can know who has what, if so
	leader       string        // who leads by the decree and answers; "": nobody
	lockedOut    string        // a proxy that the leader has no connection for
	formerLeader string        // who led before
	rule         syncRule      // of leader, or else of lost
	alive        map[string]rowVersions
}

// whyAvoidable says who could have taken writes; "" if nobody could: no follower that lives has
// all that was acknowledged, or nobody can know that. For that so many of the listed
// standbys have to be there that one of them has each commit.
func (o *outage) whyAvoidable(events []history.Event, sync bool) string {
	if o.ambiguity != "" {
		return ""
	}
	listed := without(o.rule.names, o.formerLeader, o.leader)
	var here []string
	for _, name := range listed {
		if _, ok := o.alive[name]; ok {
			here = append(here, name)
		}
	}
	if o.leader != "" {
		if len(here) < o.rule.count {
			return "" // it waits for standbys, as it was told to
		}
		if o.lockedOut != "" {
			return "" // it is full, and its connections are others'
		}
		return o.leader + " leads"
	}
	for name, now := range o.alive {
		if !sync {
			return name + " lives"
		}
		if slices.Contains(here, name) && len(here) > len(listed)-o.rule.count && len(findLostWrites(o.eventsBefore(events), now)) == 0 {
			return name + " lives and has everything"
		}
	}
	return ""
}

// eventsBefore are the events whose outcome was known when the servers were looked at, and those
// that may have had one.
func (o *outage) eventsBefore(events []history.Event) (all []history.Event) {
	for _, e := range events {
		if e.End < o.at || e.Start < o.at && e.Outcome == history.Unknown {
			all = append(all, e)
		}
	}
	return all
}

// TestTortureOutage: an outage is wrong when somebody could have taken writes, and only then.
func TestTortureOutage(t *testing.T) {
	acked := []history.Event{
		{Session: 1, Kind: history.Update, Key: history.Key{Owner: 1, N: 1}, Version: 3, End: time.Second},
		{Session: 1, Kind: history.Update, Key: history.Key{Owner: 1, N: 1}, Version: 4, Start: 5 * time.Second, End: 6 * time.Second},
	}
	all, less := rowVersions{{1, 1}: 3}, rowVersions{{1, 1}: 2}
	any1, first1, any2 := parseSyncRule(`ANY 1 ("n2", n3)`), parseSyncRule("FIRST 1 (n3,n2)"), parseSyncRule("any 2 (n2, n3, n4)")
	for _, c := range []struct {
		name   string
		outage outage
		sync   bool
		wrong  string
	}{
		{"all live", outage{rule: any1, alive: map[string]rowVersions{"n2": all, "n3": less}}, true, "n2 lives and has everything"},
		{"the first of a list is behind", outage{rule: first1, alive: map[string]rowVersions{"n2": all, "n3": less}}, true, "n2 lives and has everything"},
		{"nobody can know", outage{rule: any1, alive: map[string]rowVersions{"n2": all}}, true, ""},
		{"two of three are enough", outage{rule: any2, alive: map[string]rowVersions{"n2": less, "n4": all}}, true, "n4 lives and has everything"},
		{"nobody is complete", outage{rule: any1, alive: map[string]rowVersions{"n2": less, "n3": less}}, true, ""},
		{"only one that is not listed is", outage{rule: any1, alive: map[string]rowVersions{"n2": less, "n3": less, "n4": all}}, true, ""},
		{"two bear one name", outage{rule: any1, ambiguity: "two n2", alive: map[string]rowVersions{"n2": all, "n3": all}}, true, ""},
		{"a leader without standbys", outage{rule: any1, leader: "n4", alive: map[string]rowVersions{"n4": all}}, true, ""},
		{"a leader with one", outage{rule: any1, leader: "n4", alive: map[string]rowVersions{"n4": all, "n2": less}}, true, "n4 leads"},
		{"a leader that is full", outage{leader: "n4", lockedOut: "p1", alive: map[string]rowVersions{"n4": all}}, false, ""},
		{"loss is allowed", outage{alive: map[string]rowVersions{"n2": less}}, false, "n2 lives"},
		{"nobody lives", outage{}, false, ""},
	} {
		c.outage.at, c.outage.formerLeader = 2*time.Second, "n1"
		if got := c.outage.whyAvoidable(acked, c.sync); got != c.wrong {
			t.Errorf("%s: %q, want %q", c.name, got, c.wrong)
		}
	}
}
