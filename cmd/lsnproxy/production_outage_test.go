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

// syncRule is a value of synchronous_standby_names: count of the named standbys must confirm each
// commit.
type syncRule struct {
	first bool // true for FIRST, false for ANY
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

// parseSyncRule parses a rule as written by String or by the proxies. It returns the zero rule for
// any other text.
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

// commitsWithout reports whether commits still complete while the stalled standbys are connected
// but confirm nothing.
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

// outage is the state of the servers during a period in which no new session could write.
type outage struct {
	at           time.Duration // when the servers were inspected, since the start of the workload
	duration     time.Duration // length of the outage up to the inspection
	proxyStatus  string        // the coordinator's failover status
	ambiguity    string        // why it cannot be known which standby has the commits, if so
	leader       string        // the decreed leader, if it responds
	lockedOut    string        // a proxy that gets no connection to the leader
	formerLeader string        // the leader before the outage
	rule         syncRule      // the rule of leader, or else of formerLeader
	alive        map[string]rowVersions
}

// whyAvoidable names a server that could have accepted writes during the outage. It returns "" if
// no live follower has all acknowledged writes, or if the proxies cannot know that one has. They
// can know only if enough listed standbys are alive that every commit is on at least one of them.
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
			return "" // the leader correctly waits for synchronous standbys
		}
		if o.lockedOut != "" {
			return "" // applications hold all of the leader's connections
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

// eventsBefore returns the events that had completed when the servers were inspected, and those
// with an unknown outcome that had started by then.
func (o *outage) eventsBefore(events []history.Event) (all []history.Event) {
	for _, e := range events {
		if e.End < o.at || e.Start < o.at && e.Outcome == history.Unknown {
			all = append(all, e)
		}
	}
	return all
}

// TestTortureOutage tests whyAvoidable: an outage is an error exactly if some server could have
// accepted writes.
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
