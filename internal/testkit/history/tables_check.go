package history

import (
	"fmt"
	"slices"
	"sort"
	"strings"
	"time"
)

// Requirement is a rule that RunTables checks for every read. A consistency level
// promises some of them.
type Requirement uint8

const (
	// SeesOnlyWrites means that a read shows one row per client, and nothing that was
	// rolled back or never written.
	SeesOnlyWrites Requirement = iota
	// SeesAllInBegin is the rule SeesAllCommits, applied to reads inside a plain BEGIN.
	SeesAllInBegin
	// SeesOldCommits means that a read sees every flushed commit that was acknowledged
	// more than TableOptions.Bound before it began.
	SeesOldCommits
	// SeesSession means that a read sees every commit that its session made or saw in
	// any table, and every commit that was acknowledged before one of those was sent.
	SeesSession
	// SeesSameProxy means that a read sees every commit that its proxy acknowledged
	// before the read began.
	SeesSameProxy
	// SeesAllProxies means that a read sees every commit that any proxy acknowledged before the
	// read began.
	SeesAllProxies
	// SeesAllCommits means that a read sees every commit that was acknowledged before it began,
	// including commits that bypassed the proxies.
	SeesAllCommits
	// SeesEarlierReads applies to reads outside transactions. Such a read sees every row version
	// that an earlier such read by the same group of clients has returned.
	SeesEarlierReads
	// Requirements is the number of requirements.
	Requirements
)

func (r Requirement) String() string {
	return [...]string{"only writes", "all in BEGIN", "old commits", "session", "same proxy", "all proxies", "all commits", "earlier reads"}[r]
}

// tableWrite is one transaction. It stores its sequence number in its writer's row
// of each of its tables.
type tableWrite struct {
	writer       int
	seq          int64
	tables       []string
	session      int    // 0 if the write bypassed the proxies
	address      string // empty if the write bypassed the proxies
	start, end   time.Duration
	outcome      Outcome
	asynchronous bool // synchronous_commit was off
	durable      bool // the write exists on the leader at the end of the run
}

func (w *tableWrite) ackedBefore(t time.Duration) bool { return w.outcome == Acked && w.end < t }

func (w *tableWrite) String() string {
	return fmt.Sprintf("write %d of client %d to %v (session %d, proxy %q, %v to %v, %v, asynchronous %v, durable %v)",
		w.seq, w.writer, w.tables, w.session, w.address, w.start, w.end, w.outcome, w.asynchronous, w.durable)
}

type tableRead struct {
	query      tableQuery
	rows       [][]int64
	group      string
	session    int
	address    string
	begin      string // the statement that began the read's transaction, if any
	start, end time.Duration
	node       string // result of NodeQuery, if it was sent
}

func (r *tableRead) String() string {
	return fmt.Sprintf("%q (session %d, proxy %s, transaction %q, %v to %v, node %q)",
		r.query.sql, r.session, r.address, r.begin, r.start, r.end, r.node)
}

// tableHistory is the record of a run.
type tableHistory struct {
	writes [][]*tableWrite // by writer and sequence number
	reads  []*tableRead    // the reads of one session are consecutive and in order
}

// GroupResult is what RunTables found for one group of clients.
type GroupResult struct {
	Reads int
	// Sampled counts the reads whose server is known. OnFollower counts those of them that a
	// follower served.
	Sampled, OnFollower int
	// OnLaggingFollower counts, for each requirement, the sampled reads whose follower cannot have
	// replayed all commits that the requirement covers, because of TableOptions.ApplyDelay. Such a
	// read is safe only if the proxy knows that those commits did not change the read's tables.
	OnLaggingFollower [Requirements]int
	Violations        [Requirements]int // number of reads that violate each requirement
	Examples          [Requirements][]string
}

// TableResult is the result of RunTables.
type TableResult struct {
	Seed                   uint64
	Writes, Bypassed, Lost int // acknowledged writes: all, not through a proxy, lost in a failover
	Groups                 map[string]*GroupResult
	Errors                 map[string]int    // by SQLSTATE, or by a word for a lost connection
	ErrorExamples          map[string]string // the first message for each key of Errors
}

func (r *TableResult) String() string {
	var b strings.Builder
	fmt.Fprintf(&b, "seed %d: %d writes, %d bypassed the proxies, %d lost\n", r.Seed, r.Writes, r.Bypassed, r.Lost)
	for name, g := range sortedByKey(r.Groups) {
		fmt.Fprintf(&b, "%-9s %d reads, %d of %d sampled on a follower; violations:", name, g.Reads, g.OnFollower, g.Sampled)
		for requirement := range Requirements {
			if n := g.Violations[requirement]; n > 0 {
				fmt.Fprintf(&b, " %v %d;", requirement, n)
			}
		}
		b.WriteByte('\n')
	}
	for code, n := range sortedByKey(r.Errors) {
		fmt.Fprintf(&b, "error %s: %d, first %s\n", code, n, r.ErrorExamples[code])
	}
	return b.String()
}

// tableRow identifies one client's row in one table.
type tableRow struct {
	table  string
	writer int64
}

// rowVersion identifies a write as the reads of one group see it in one table.
type rowVersion struct {
	group, table string
	write        *tableWrite
}

// tableChecker holds the indexes over a history.
type tableChecker struct {
	tableHistory
	applyDelay, bound time.Duration

	byRow     map[tableRow][]*tableWrite   // durable writes, by sequence number
	bySession map[int][]*tableWrite        // durable acknowledged writes, in order
	byEnd     []*tableWrite                // durable acknowledged writes of all sessions, by end time
	firstSeen map[rowVersion]time.Duration // when the first read outside a transaction that returned this version ended

	// The remaining fields hold the history of the session whose reads are being checked.
	session int
	known   map[*tableWrite]bool // durable writes that the session made or saw
	newest  time.Duration        // latest start time of the writes in known
}

func (h tableHistory) check(applyDelay, bound time.Duration) *TableResult {
	c := &tableChecker{
		tableHistory: h, applyDelay: applyDelay, bound: bound, session: -1,
		byRow: map[tableRow][]*tableWrite{}, bySession: map[int][]*tableWrite{}, firstSeen: map[rowVersion]time.Duration{},
	}
	result := &TableResult{Groups: map[string]*GroupResult{}}
	for _, w := range slices.Concat(h.writes...) {
		c.indexWrite(w)
		if w.outcome != Acked {
			continue
		}
		result.Writes++
		if w.address == "" {
			result.Bypassed++
		}
		if !w.durable {
			result.Lost++
		}
	}
	slices.SortFunc(c.byEnd, func(a, b *tableWrite) int { return int(a.end - b.end) })
	for _, r := range h.reads {
		c.visitValues(r, func(row tableRow, _ int64, w *tableWrite) {
			version := rowVersion{r.group, row.table, w}
			if first, ok := c.firstSeen[version]; r.begin == "" && (!ok || r.end < first) {
				c.firstSeen[version] = r.end
			}
		})
	}
	for _, r := range h.reads {
		if result.Groups[r.group] == nil {
			result.Groups[r.group] = &GroupResult{}
		}
		c.checkRead(r, result.Groups[r.group])
	}
	return result
}

func (c *tableChecker) indexWrite(w *tableWrite) {
	if !w.durable {
		return
	}
	for _, table := range w.tables {
		row := tableRow{table, int64(w.writer)}
		c.byRow[row] = append(c.byRow[row], w)
	}
	if w.outcome == Acked {
		c.bySession[w.session] = append(c.bySession[w.session], w)
		c.byEnd = append(c.byEnd, w)
	}
}

// visitValues calls the visit function for each sequence number that the read r returned. It passes
// the write that stored this number, if there is one.
func (c *tableChecker) visitValues(r *tableRead, visit func(row tableRow, seq int64, w *tableWrite)) {
	for _, values := range r.rows {
		for i, table := range r.query.tables {
			writer, seq := values[0], values[1+i]
			var w *tableWrite
			if writes := c.writes[writer]; seq > 0 && seq <= int64(len(writes)) {
				w = writes[seq-1]
			}
			visit(tableRow{table, writer}, seq, w)
		}
	}
}

// advanceSession adds to c.known the session's writes before r, and the writes that r saw.
func (c *tableChecker) advanceSession(r *tableRead) {
	if c.session != r.session {
		c.session, c.known, c.newest = r.session, map[*tableWrite]bool{}, 0
	}
	add := func(w *tableWrite) { c.known[w], c.newest = true, max(c.newest, w.start) }
	own := c.bySession[r.session]
	for ; len(own) > 0 && own[0].end <= r.start; own = own[1:] {
		add(own[0])
	}
	c.bySession[r.session] = own
	c.visitValues(r, func(_ tableRow, _ int64, w *tableWrite) {
		if w != nil && w.durable {
			add(w)
		}
	})
}

// requires reports whether the requirement obliges r to see the durable write w in table.
func (c *tableChecker) requires(requirement Requirement, r *tableRead, w *tableWrite, table string) bool {
	switch requirement {
	case SeesAllInBegin:
		return r.begin == "BEGIN" && w.ackedBefore(r.start)
	case SeesOldCommits:
		return !w.asynchronous && w.ackedBefore(r.start-c.bound)
	case SeesSession:
		return c.known[w] || w.ackedBefore(c.newest)
	case SeesSameProxy:
		return w.address == r.address && w.ackedBefore(r.start)
	case SeesAllProxies:
		return w.address != "" && w.ackedBefore(r.start)
	case SeesAllCommits:
		return w.ackedBefore(r.start)
	case SeesEarlierReads:
		first, ok := c.firstSeen[rowVersion{r.group, table, w}]
		return r.begin == "" && ok && first < r.start
	}
	return false
}

func (c *tableChecker) checkRead(r *tableRead, g *GroupResult) {
	c.advanceSession(r)
	var violated [Requirements]bool
	report := func(requirement Requirement, problem string, arg any) {
		if violated[requirement] {
			return
		}
		violated[requirement] = true
		if g.Violations[requirement]++; len(g.Examples[requirement]) < maxViolationsKept {
			g.Examples[requirement] = append(g.Examples[requirement], fmt.Sprintf("%v %s %v", r, problem, arg))
		}
	}
	if len(r.rows) != len(c.writes) {
		report(SeesOnlyWrites, "returned the rows", r.rows)
	}
	c.visitValues(r, func(row tableRow, seq int64, seen *tableWrite) {
		switch {
		case seq == 0:
		case seen == nil || seen.outcome == Failed || !slices.Contains(seen.tables, row.table):
			report(SeesOnlyWrites, "returned a value that was not committed:", []any{row, seq})
		case !seen.durable && seen.ackedBefore(c.newest):
			// A surviving write that began after a lost write must be on the new leader's timeline.
			report(SeesSession, "returned, after a write of the new leader, the lost", seen)
		}
		writes := c.byRow[row]
		for _, missed := range writes[sort.Search(len(writes), func(i int) bool { return writes[i].seq > seq }):] {
			if missed.start > r.end {
				break
			}
			for requirement := range Requirements {
				if c.requires(requirement, r, missed, row.table) {
					report(requirement, "missed", missed)
				}
			}
		}
	})
	c.countPlacement(r, g)
}

func (c *tableChecker) countPlacement(r *tableRead, g *GroupResult) {
	g.Reads++
	if r.node == "" {
		return
	}
	g.Sampled++
	if !strings.Contains(r.node, "follower:") {
		return
	}
	g.OnFollower++
	// No follower can have replayed a commit that was sent after this time.
	replayed := r.end - c.applyDelay
	recent := c.byEnd[sort.Search(len(c.byEnd), func(i int) bool { return c.byEnd[i].end > replayed }):]
	recent = recent[:sort.Search(len(recent), func(i int) bool { return recent[i].end > r.end })]
	for requirement := range Requirements {
		if slices.ContainsFunc(recent, func(w *tableWrite) bool { return w.start > replayed && c.requires(requirement, r, w, "") }) {
			g.OnLaggingFollower[requirement]++
		}
	}
}
