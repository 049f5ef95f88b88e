package txn

import (
	"iter"
	"slices"
	"time"

	"github.com/lsnproxy/lsnproxy/internal/placement"
	"github.com/lsnproxy/lsnproxy/wire"
)

// followerState is what a record knows about the transaction on its follower.
type followerState struct {
	isolation        isolationKind
	hasSnapshot      bool // a statement that is not recorded as a read has taken a snapshot
	mayHaveSnapshot  bool
	mayHaveRead      bool          // the client may have seen rows of that snapshot, even in an error
	computesSettings bool          // a query has changed a setting beyond the transaction
	hasHiddenState   bool          // a statement may have made a local setting or opened a large object that the record lacks
	portalsMayRead   bool          // an open cursor or portal may take a new snapshot whenever it runs
	usedStartTime    bool          // the client may have seen now()
	startTimeChanged bool          // and the transaction has moved since
	waited           time.Duration // for the follower, instead of moving
}

type isolationKind uint8

const (
	isolationUnknown        isolationKind = iota
	isolationPerStatement                 // each statement takes a snapshot
	isolationPerTransaction               // the first query takes the only snapshot
)

// IsPerStatement reports whether an isolation level, as SHOW prints it, takes a new snapshot for each statement.
func IsPerStatement(level string) bool {
	return level == "read committed" || level == "read uncommitted"
}

// IsIsolationLevel reports whether a text is an isolation level, as SHOW prints it.
func IsIsolationLevel(text string) bool {
	return IsPerStatement(text) || text == "repeatable read" || text == "serializable"
}

// SnapshotPerStatement reports whether each statement of the transaction takes its own snapshot, and whether that is known.
func (r *Record) SnapshotPerStatement() (perStatement, known bool) {
	return r.isolation == isolationPerStatement, r.isolation != isolationUnknown
}

// SetIsolation records the transaction's isolation level, if no statement can change it before the record is next replayed.
func (r *Record) SetIsolation(level string) {
	if IsPerStatement(level) {
		r.isolation = isolationPerStatement
	} else if level != "" {
		r.isolation = isolationPerTransaction
	}
}

// PinIsolation records the level of a transaction whose BEGIN names none. A follower's default may differ from the leader's.
func (r *Record) PinIsolation(level string) { r.pinnedIsolation = level }

// PinIsolationSQL returns the command that must follow the BEGIN because of PinIsolation, or "".
func (r *Record) PinIsolationSQL() string {
	if r.pinnedIsolation == "" {
		return ""
	}
	return "SET TRANSACTION ISOLATION LEVEL " + r.pinnedIsolation
}

// TookSnapshot reports whether the transaction has certainly taken a snapshot.
func (r *Record) TookSnapshot() bool { return r.hasSnapshot || r.countReads() > 0 }

// MayHaveSnapshot reports whether the transaction may have taken a snapshot.
func (r *Record) MayHaveSnapshot() bool { return r.mayHaveSnapshot || r.countReads() > 0 }

// RecordSnapshot is called before a batch that may take a snapshot. mayRead says whether the client may see rows of it.
func (r *Record) RecordSnapshot(mayRead bool) {
	r.mayHaveSnapshot, r.mayHaveRead = true, r.mayHaveRead || mayRead
}

// RecordImportedSnapshot is called after SET TRANSACTION SNAPSHOT has succeeded on the follower. That snapshot stands, whatever
// the given policy would require.
func (r *Record) RecordImportedSnapshot(policy *placement.Policy) {
	r.ChooseFollower(policy)
	r.isolation, r.hasSnapshot, r.mayHaveSnapshot, r.mayHaveRead = isolationPerTransaction, true, true, true
}

// PortalsMayRead reports whether an open cursor or portal may take a new snapshot whenever it runs.
func (r *Record) PortalsMayRead() bool { return r.portalsMayRead }

// RecordHiddenState is called before a statement that was meant for the leader runs on the follower.
func (r *Record) RecordHiddenState() { r.hasHiddenState = true }

// RecordStartTimeUse is called before a statement that may use the transaction's start time runs on the follower.
func (r *Record) RecordStartTimeUse() { r.usedStartTime = true }

// UsedStartTime reports whether RecordStartTimeUse has been called. No other server has that time.
func (r *Record) UsedStartTime() bool { return r.usedStartTime }

// HasLostStartTime reports whether the transaction has moved after the client may have seen its start time.
func (t *Txn) HasLostStartTime() bool { return t.record != nil && t.record.startTimeChanged }

// RecordWait is called when the transaction has waited for its follower, although it could have moved.
func (r *Record) RecordWait(d time.Duration) { r.waited += d }

// Waited returns the sum of those waits.
func (r *Record) Waited() time.Duration { return r.waited }

// RecordStartTimeWarning is called when the client has been told that the start time has changed.
func (r *Record) RecordStartTimeWarning() { r.startTimeChanged = false }

// ChooseFollower records the policy under which the transaction's follower is about to be chosen.
func (r *Record) ChooseFollower(policy *placement.Policy) { r.policy, r.tokenAdvanced = policy, false }

// RecordNewToken is called when the session has imported a token that is newer than its own.
func (t *Txn) RecordNewToken() {
	if t.record != nil {
		t.record.tokenAdvanced = true
	}
}

// NeedsFresherData reports whether the session's token has advanced, or the policy has become stricter, since the
// transaction's follower was chosen.
func (r *Record) NeedsFresherData(policy *placement.Policy) bool {
	if r.policy == nil || policy == r.policy && !r.tokenAdvanced {
		return false
	}
	return r.tokenAdvanced && policy.Remembers() || policy.Exceeds(r.policy)
}

// FollowerSatisfies is called when the follower has been shown to be fresh enough for a policy.
func (r *Record) FollowerSatisfies(policy *placement.Policy) {
	if !r.MayHaveSnapshot() {
		r.policy = new(policy.Join(r.policy))
	}
	r.tokenAdvanced = r.tokenAdvanced && !policy.Remembers()
}

// IsComplete reports whether replaying the record would give the transaction's commands and settings.
func (r *Record) IsComplete() bool { return !r.incomplete && len(r.entries) > 0 }

// ComputesSettings reports whether a query has changed a setting that a COMMIT would keep. It might have another value, or
// none, after a move.
func (r *Record) ComputesSettings() bool { return r.computesSettings }

// Mobility says whether a transaction with a complete record can go on after a move. The zero value is the safe one.
type Mobility uint8

// The values of Mobility.
const (
	OnlyToEnd       Mobility = iota // it has a snapshot or state that no other server has
	IfNothingIsOpen                 // it can if each statement has its own snapshot, and no cursor but the restorable portals is open
	Free                            // it can
)

// Mobility returns whether the transaction can move before a batch, and the names of the portals that a move would restore.
func (r *Record) Mobility(replacesUnnamedPortal bool) (m Mobility, restorable []string) {
	restorable, losesUnnamed := r.restorablePortals(replacesUnnamedPortal)
	switch {
	case r.hasHiddenState || losesUnnamed:
		return OnlyToEnd, nil
	case r.mayHaveRead || r.countReads() > 0:
		return IfNothingIsOpen, restorable
	case slices.ContainsFunc(r.portals, func(p *Portal) bool { return p.name != "" && !p.isRestorable() }):
		return OnlyToEnd, nil
	}
	return Free, restorable
}

// Batch is what is known about a batch before it runs on a follower.
type Batch struct {
	Entry            Entry // of its Query or Parse
	Unrecorded       bool  // it may change the transaction in a way that will not be recorded
	ChangesModes     bool  // it binds a statement that may change the isolation level or the access mode
	ComputesSettings bool  // see Record.ComputesSettings
	TakesSnapshot    bool  // its first statement takes a snapshot, unless it fails at once
	ReadsAfterEnd    bool  // it may end the transaction, and then take a snapshot
	LeavesReader     bool  // see Record.PortalsMayRead
	MayUseSavepoints bool  // it may make, release or roll back to one
	Chains           bool  // it is a single COMMIT or ROLLBACK with AND CHAIN, in a transaction that has not failed
}

// Outcome is what the server has reported about a batch.
type Outcome struct {
	Ended               bool // its command tags show that a transaction has ended
	Failed              bool
	FailedLate          bool // after one of its statements had completed
	FailedAfterSnapshot bool // see FollowsSnapshot
	Portals             iter.Seq[PortalEvent]
}

// eventualPolicy is recorded for a transaction that inherits its follower unchecked, so that any stricter level causes a check.
var eventualPolicy = &placement.Policy{Level: placement.LevelEventual}

// RecordOnFollower records a batch that has left a transaction open on a follower, under the given policy. That may be another
// transaction than before the batch.
func (t *Txn) RecordOnFollower(b *Batch, o *Outcome, policy *placement.Policy) {
	r := t.Record()
	knowsBegin := len(r.entries) > 0 && r.entries[0].kind == commandEntry
	if b.ChangesModes && knowsBegin && (!o.Failed || o.FailedLate) { // AND CHAIN would inherit modes that the BEGIN does not have
		r.entries[0], r.incomplete, knowsBegin = Entry{}, true, false
	}
	switch {
	case o.Ended && b.Chains && knowsBegin:
		// An error resets the modes that BEGIN has set, but not inherited ones (AbortTransaction in access/transam/xact.c).
		begin := []Entry{CommandEntry(r.entries[0].sql), CommandEntry("ROLLBACK AND CHAIN")}
		*r = Record{modes: r.modes, entries: begin, pinnedIsolation: r.pinnedIsolation, policy: eventualPolicy}
	case o.Ended:
		*r = Record{entries: []Entry{{}}, incomplete: true, policy: eventualPolicy}
		if b.ReadsAfterEnd { // the follower was checked for that
			r.policy, r.mayHaveSnapshot = policy, true
		}
	case o.Failed || t.Status() != wire.InTx: // any rollback undoes the statements before the error, unless they have made a savepoint
		r.incomplete = r.incomplete || o.FailedLate && b.MayUseSavepoints
		r.hasSnapshot = r.hasSnapshot || b.TakesSnapshot && o.FailedAfterSnapshot
		r.keepClosed(o.Portals)
	default:
		r.AddBatch(b.Entry, o.Portals)
		r.incomplete, r.hasSnapshot = r.incomplete || b.Unrecorded, r.hasSnapshot || b.TakesSnapshot
	}
	r.portalsMayRead, r.computesSettings = r.portalsMayRead || b.LeavesReader, r.computesSettings || b.ComputesSettings
}

// RecordChainOnLeader is called when a batch on the leader has ended one transaction and left another open.
func (t *Txn) RecordChainOnLeader() { t.record = nil }
