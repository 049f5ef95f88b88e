package txn

import (
	"iter"
	"slices"

	"github.com/lsnproxy/lsnproxy/internal/placement"
)

// Record has what it takes to begin a transaction again on another server.
type Record struct {
	modes      Modes
	entries    []Entry // the first is the BEGIN
	portals    []*Portal
	incomplete bool // something could not be recorded, so the transaction cannot move

	pinnedIsolation string   // see PinIsolation
	afterBatch      []string // see RecordAfterBatch

	deferredState
	followerState
	tables tablesRead

	policy        *placement.Policy // under which the follower was chosen
	tokenAdvanced bool              // the session has imported a newer token since then
}

// Record returns the transaction's record. Unless it was begun by Defer or ExpectOnFollower, the record is empty, and the
// transaction cannot move.
func (t *Txn) Record() *Record {
	if t.record == nil {
		t.record = new(Record)
	}
	return t.record
}

// Entry stands for one executed statement. The zero value has nothing to repeat.
type Entry struct {
	kind   entryKind
	sql    string
	names  []string // of the settings of a computedEntry
	portal *Portal  // that ran the statement, while it is open
}

type entryKind uint8

const (
	noEntry       entryKind = iota
	readEntry               // only its snapshot matters
	hiddenEntry             // like readEntry, but it may have left state that cannot be recorded
	commandEntry            // sql has the same effect whenever it runs
	boundEntry              // so has the statement of its portal, with the same parameters
	computedEntry           // a query has changed local settings; sql sets their values, once they are known
	lostEntry               // a command that cannot be kept
)

// IsZero reports whether the statement leaves nothing to repeat.
func (e *Entry) IsZero() bool { return e.kind == noEntry }

// IsHidden reports whether the statement may leave state that no record can show.
func (e *Entry) IsHidden() bool { return e.kind == hiddenEntry }

// ReadEntry returns the entry of a statement that has only taken a snapshot.
func ReadEntry() Entry { return Entry{kind: readEntry} }

// CommandEntry returns the entry of a command that has the same effect whenever it runs.
func CommandEntry(sql string) Entry {
	if len(sql) > MaxBytes {
		return Entry{kind: lostEntry}
	}
	return Entry{kind: commandEntry, sql: sql}
}

const (
	// MaxBytes limits the size of one recorded statement.
	MaxBytes = 256 << 10
	// maxEntries limits the entries, and the portals, of a record.
	maxEntries = 100
	// entriesPerBatch is the most that a batch of a deferred transaction adds.
	entriesPerBatch = 3
)

// HasRoom reports whether one more batch of a deferred transaction can be recorded.
func (r *Record) HasRoom() bool { return len(r.entries)+entriesPerBatch <= maxEntries }

// MarkIncomplete is called when the transaction has done something that the record does not show.
func (r *Record) MarkIncomplete() { r.incomplete = true }

// Add records a statement that has run without a portal.
func (r *Record) Add(e Entry) {
	if e.kind == hiddenEntry {
		e.kind, r.hasHiddenState = readEntry, true
	}
	switch {
	case e.portal == nil && (e.kind == noEntry || e.kind == readEntry && r.countReads() > 0):
	case len(r.entries) == maxEntries || e.kind == lostEntry || e.kind == boundEntry && e.portal == nil:
		r.incomplete = true
	default:
		r.entries = append(r.entries, e)
	}
}

// RecordAfterBatch keeps commands that the proxy has run after the current batch, until that batch is recorded.
func (r *Record) RecordAfterBatch(commands []string) { r.afterBatch = commands }

// AddBatch records a batch that has succeeded: the entry of its Query or Parse, and what it did with portals.
func (r *Record) AddBatch(e Entry, events iter.Seq[PortalEvent]) {
	r.Add(e)
	for event := range events {
		r.applyPortalEvent(event)
	}
	for _, sql := range r.afterBatch {
		r.Add(Entry{kind: commandEntry, sql: sql})
	}
	r.afterBatch = nil
}

func (r *Record) countReads() (n int) {
	for i := range r.entries {
		if r.entries[i].kind == readEntry {
			n++
		}
	}
	return n
}

// HasParameters reports whether a statement was recorded with parameter values. Such a transaction avoids waiting for the
// leader's pool: under row-level security all are of this kind, and one thread may hold more than the pool has room for.
func (r *Record) HasParameters() bool {
	return slices.ContainsFunc(r.entries, func(e Entry) bool { return e.kind == boundEntry })
}

// MayHaveSavepoints reports whether the transaction has run anything but its BEGIN and reads.
func (r *Record) MayHaveSavepoints() bool { return r.incomplete || len(r.entries) > 1+r.countReads() }

// UnknownSettings returns the local settings that the last batch may have changed by a query. Their values must be given to
// SetValues before the transaction runs anything else.
func (r *Record) UnknownSettings() (names []string) {
	for i := range r.entries {
		if e := &r.entries[i]; e.kind == computedEntry && e.sql == "" {
			names = append(names, e.names...)
		}
	}
	slices.Sort(names)
	return slices.Compact(names)
}

// SetValues records the SQL that gives the UnknownSettings the values that they have now, or "" if they are not known.
func (r *Record) SetValues(sql string) {
	if sql == "" || len(sql) > MaxBytes {
		sql, r.incomplete = SnapshotSQL, true
	}
	found := false
	for i := range r.entries {
		switch e := &r.entries[i]; {
		case e.kind == computedEntry && e.sql == "":
			e.sql, e.names, found = sql, nil, true
		case found && (e.kind == commandEntry || e.kind == boundEntry): // such as SAVEPOINT, which may have kept other values
			r.incomplete = true
		}
	}
}

// SnapshotSQL takes a snapshot in place of a transaction's earlier reads. SET TRANSACTION must fail after it, as after them.
const SnapshotSQL = "SELECT 1"

// Step is one step of replaying a record.
type Step struct {
	Kind   StepKind
	SQL    string
	Portal *Portal
}

// StepKind says how a Step is run.
type StepKind uint8

// The kinds of steps. An error in the last two must not abort the transaction.
const (
	RunSQL      StepKind = iota // run SQL
	RunBound                    // run the portal's statement with its parameters, under another portal name
	RunInPortal                 // run the portal's statement, and leave the portal open
	TryInPortal                 // likewise, for a statement such as SHOW that has no effect
	EmptyPortal                 // open the portal with the columns of its query but without running that, and leave it finished
)

// Next describes the batch for which a transaction is replayed.
type Next struct {
	ReplacesUnnamedPortal bool
	TakesSnapshot         bool // before anything else
}

// Replay yields the steps that begin the transaction on a server. PinIsolationSQL must follow the first. A portal lasts until its transaction ends, and the client
// may describe or execute it again, so finished portals are opened again too.
func (r *Record) Replay(next Next) iter.Seq[Step] {
	return func(yield func(Step) bool) {
		for i := range r.entries {
			for _, step := range r.entries[i].steps(next) {
				if step != (Step{}) && !yield(step) {
					return
				}
			}
		}
	}
}

// steps returns the steps of one entry. Those that it does not need are zero.
func (e *Entry) steps(next Next) [2]Step {
	p := e.portal
	reopens := p != nil && p.open && p.isFinished()
	switch {
	case reopens && (e.kind == commandEntry || e.kind == boundEntry):
		return [2]Step{{Kind: RunInPortal, Portal: p}}
	case e.kind == boundEntry:
		return [2]Step{{Kind: RunBound, Portal: p}}
	case reopens && e.kind == noEntry:
		return [2]Step{{Kind: TryInPortal, Portal: p}}
	case reopens && p.isQuery && !(next.ReplacesUnnamedPortal && p.name == ""):
		return [2]Step{{SQL: e.sql}, {Kind: EmptyPortal, Portal: p}}
	case e.kind == readEntry && !next.TakesSnapshot:
		return [2]Step{{SQL: SnapshotSQL}}
	}
	return [2]Step{{SQL: e.sql}}
}

// Replayed is called when the steps of Replay have succeeded.
func (r *Record) Replayed() {
	if r.countReads() == 0 {
		r.isolation = isolationUnknown // SET TRANSACTION may still change the level
	}
	r.startTimeChanged = r.usedStartTime
}
