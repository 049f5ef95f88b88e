package stats

import (
	"cmp"
	"maps"
	"slices"

	"github.com/lsnproxy/lsnproxy/internal/placement"
	"github.com/lsnproxy/lsnproxy/route"
)

// Advice holds the results of dry-run mode for one kind of statement in one database. In that mode
// every statement runs on the leader, and the proxy only works out where it would have run.
type Advice struct {
	Database  string
	Statement string // the kind of statement

	Count     uint64
	Followers uint64    // statements that would have run on a follower
	Waits     Durations // wait times of the reads that would have waited for a follower
	Late      uint64    // reads for which no follower would have caught up in time
	Stale     uint64    // reads that would have missed their session's write under round-robin balancing
}

func (a *Advice) add(o *Advice) {
	a.Count += o.Count
	a.Followers += o.Followers
	a.Waits.add(&o.Waits)
	a.Late += o.Late
	a.Stale += o.Stale
}

// AdviceKey identifies one row of the dry-run results: a kind of statement in a database.
type AdviceKey struct {
	Database string
	Reason   route.Reason
	Why      placement.Why // for a read that could not have used a follower, the reason
}

// AdviceFor returns a row of the dry-run results, creating it if necessary.
func (c *Loop) AdviceFor(key AdviceKey) *Advice {
	a := c.advice[key]
	if a == nil {
		if c.advice == nil {
			c.advice = make(map[AdviceKey]*Advice)
		}
		a = &Advice{Database: key.Database, Statement: key.Reason.String()}
		if key.Why != placement.WhyNotRouted {
			a.Statement += ", " + key.Why.String()
		}
		c.advice[key] = a
	}
	return a
}

// SortedAdvice returns the dry-run results, sorted by database and then by descending count.
func (c *Loop) SortedAdvice() []Advice {
	rows := make([]Advice, 0, len(c.advice))
	for _, a := range slices.SortedFunc(maps.Values(c.advice), func(a, b *Advice) int {
		return cmp.Or(cmp.Compare(a.Database, b.Database), cmp.Compare(b.Count, a.Count), cmp.Compare(a.Statement, b.Statement))
	}) {
		rows = append(rows, *a)
	}
	return rows
}
