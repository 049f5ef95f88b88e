// Package querystats keeps statistics per normalized statement, in bounded memory.
//
// Each event loop owns one [Table], so counting needs no locks or atomic operations. A request gets
// its [Entry] from [Table.Find] or [Table.Add] when it arrives, and ends with [Table.Record] or
// [Table.Discard]. A [Summary] merges the tables of all loops.
//
// The package never sees a statement's original text, only the result of route.Normalize.
package querystats

import (
	"cmp"
	"maps"
	"slices"
	"time"

	"github.com/lsnproxy/lsnproxy/route"
)

// Capacity is the maximum number of statements in a Table.
const Capacity = 1024

// Key identifies a statement in a database.
type Key struct {
	Database    string
	Fingerprint route.Fingerprint
}

// Entry holds the statistics of one statement. Only the owner of its Table may use it.
type Entry struct {
	Key
	Text string // the statement's text with its literals replaced by placeholders
	Counts

	// Cause explains why the statement is not classified as a read, or is nil. CatalogID and Reason
	// record the catalog and the classification for which it was computed, so that it is recomputed
	// when they change.
	Cause     *route.Cause
	CatalogID uint64
	Reason    route.Reason

	LeaderReason string // why the statement last ran on the leader

	// upper bound of the execution time that earlier evictions may have dropped for this statement
	inherited time.Duration
	inTable   bool
}

// Counts holds the counters of a statement.
type Counts struct {
	Count, Errors uint64
	OnFollowers   uint64
	Total         time.Duration

	DryRun          uint64 // executions in a dry run
	DryRunFollowers uint64 // dry-run executions that would have run on a follower
	DryRunStale     uint64 // dry-run reads that round-robin balancing would have made stale

	durations histogram
}

// P99 returns the 99th percentile of the durations, overestimated by at most a quarter.
func (c *Counts) P99() time.Duration { return c.durations.p99(c.Count) }

func (c *Counts) add(o *Counts) {
	c.Count += o.Count
	c.Errors += o.Errors
	c.OnFollowers += o.OnFollowers
	c.Total += o.Total
	c.DryRun += o.DryRun
	c.DryRunFollowers += o.DryRunFollowers
	c.DryRunStale += o.DryRunStale
	c.durations.add(&o.durations)
}

// Table holds up to Capacity statements. The zero value is ready to use. It is not safe for
// concurrent use.
type Table struct {
	entries map[Key]*Entry
	evicted Counts // the sum of the evicted entries
	// the highest estimated total execution time of any evicted entry
	floor time.Duration
}

// Find returns the entry for key, or nil.
func (t *Table) Find(key Key) *Entry { return t.entries[key] }

// Add creates the entry for a key that is not in the table. The entry appears in summaries only
// after its first execution is recorded.
func (t *Table) Add(key Key, text string) *Entry {
	e := &Entry{Key: key, Text: text}
	t.insert(e)
	return e
}

func (t *Table) insert(e *Entry) {
	if t.entries == nil {
		t.entries = make(map[Key]*Entry)
	}
	if len(t.entries) >= Capacity {
		t.evict()
	}
	e.inTable, e.inherited = true, t.floor
	t.entries[e.Key] = e
}

// Record counts one execution of e's statement. It returns the entry on which the caller must
// update any further counters. That is e, unless e was evicted and replaced while the statement
// ran.
func (t *Table) Record(e *Entry, took time.Duration) *Entry {
	if !e.inTable {
		if newer := t.entries[e.Key]; newer != nil {
			e = newer
		} else {
			t.insert(e)
		}
	}
	e.Count++
	e.Total += took
	e.durations.observe(took)
	return e
}

// Discard removes e if no execution has been recorded for it, because its text may then not be
// valid SQL.
func (t *Table) Discard(e *Entry) {
	if e.inTable && e.Count == 0 {
		t.remove(e)
	}
}

func (t *Table) remove(e *Entry) {
	delete(t.entries, e.Key)
	t.evicted.add(&e.Counts)
	e.Counts, e.inTable = Counts{}, false
}

// evict removes at least a quarter of the entries. It keeps the quarter with the most total time,
// the quarter with the highest counts, and the quarter with the highest rank.
//
// The rank is that of the Space-Saving algorithm (Metwally et al., 2005): an entry's total time plus
// the most that it can have lost through earlier evictions. It lets a new statement stay long enough
// to overtake the old ones.
func (t *Table) evict() {
	rank := func(e *Entry) int64 { return int64(e.inherited + e.Total) }
	rest := slices.Collect(maps.Values(t.entries))
	for _, weight := range []func(*Entry) int64{
		func(e *Entry) int64 { return int64(e.Total) },
		func(e *Entry) int64 { return int64(e.Count) },
		rank,
	} {
		slices.SortFunc(rest, func(a, b *Entry) int { return cmp.Compare(weight(b), weight(a)) })
		rest = rest[Capacity/4:]
	}
	t.floor = max(t.floor, time.Duration(rank(rest[0])))
	for _, e := range rest {
		t.remove(e)
	}
}

// Summary is the sum of several tables. The zero value is empty.
type Summary struct {
	entries map[Key]*Entry
	evicted Counts
}

// Add adds the statistics in t to the summary. It must be called on the goroutine that owns t.
func (s *Summary) Add(t *Table) {
	if s.entries == nil {
		s.entries = make(map[Key]*Entry)
	}
	s.evicted.add(&t.evicted)
	for key, e := range t.entries {
		switch sum := s.entries[key]; {
		case e.Count == 0:
		case sum == nil:
			clone := *e
			s.entries[key] = &clone
		default:
			sum.add(&e.Counts)
			sum.LeaderReason = cmp.Or(sum.LeaderReason, e.LeaderReason)
			if e.CatalogID > sum.CatalogID {
				sum.Cause, sum.CatalogID = e.Cause, e.CatalogID
			}
		}
	}
}

// Entries returns the statements by descending total time. If any were evicted, the last entry is
// their sum, and has the zero Key.
func (s *Summary) Entries() []*Entry {
	all := slices.SortedFunc(maps.Values(s.entries), func(a, b *Entry) int {
		return cmp.Or(cmp.Compare(b.Total, a.Total), cmp.Compare(a.Text, b.Text), cmp.Compare(a.Database, b.Database))
	})
	if s.evicted.Count > 0 {
		all = append(all, &Entry{Text: "(other statements)", Counts: s.evicted})
	}
	return all
}
