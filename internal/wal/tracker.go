package wal

import (
	"cmp"
	"math"
	"slices"
)

// Limits on the memory for tracking open transactions, about 20 MB in total. When a limit is
// exceeded, the changes of all open transactions are forgotten, and their commits are reported with
// Commit.Incomplete set.
const (
	maxTransactions = 1 << 15 // subtransactions count separately
	maxChanges      = 1 << 18
	maxNewFiles     = 1 << 12
)

// recentChanges is how many entries at the end of a transaction's list of changed files are
// searched for a duplicate before a file is appended.
const recentChanges = 16

// transaction is what one transaction or subtransaction has written so far.
type transaction struct {
	changes        []Change // may list a file more than once
	locked         []uint32 // relation OIDs
	database       uint32
	incomplete     bool
	createsStorage bool
}

// transactionTracker collects the changes of open transactions until they commit or abort. It extends
// transaction IDs to 64 bits so that they do not wrap around. The upper 32 bits need not match the
// server's XID epoch.
type transactionTracker struct {
	open    map[uint64]*transaction
	unused  []*transaction
	changes int // total number of changes and locks in all open transactions

	// last caches open[lastXID], because consecutive records often share a transaction.
	last    *transaction
	lastXID uint64

	newest uint64 // highest transaction ID so far
	// horizon is the lowest transaction ID for which the tracker has seen all changes. A
	// subtransaction has a higher ID than its parent, so checking the parent suffices.
	horizon uint64

	// newFiles holds the files that were created by a transaction that had no ID yet. A new
	// relation's file number equals its OID, so the commit that created the file can be recognized
	// by its invalidation messages.
	newFiles map[File]struct{}

	commit Commit
}

func newTracker(nextXID uint32) transactionTracker {
	next := 1<<32 + uint64(nextXID)
	return transactionTracker{open: map[uint64]*transaction{}, newFiles: map[File]struct{}{}, newest: next - 1, horizon: next}
}

// widenXID converts xid to 64 bits. PostgreSQL keeps all IDs in use within 2^31 of
// each other.
func (t *transactionTracker) widenXID(xid uint32) uint64 {
	wide := t.newest + uint64(int32(xid-uint32(t.newest)))
	t.newest = max(t.newest, wide)
	return wide
}

// applyRecord processes one record and returns the commit to report for it, if any.
func (t *transactionTracker) applyRecord(rec *record, f *format) *Commit {
	if rec.startedEarlier {
		c := t.applyUnknownRecord(rec)
		c.Invalidates = true // the unknown record may have been a commit record of any kind
		return c
	}
	switch rec.manager {
	case rmHeap, rmHeap2:
		return t.applyHeapRecord(rec)
	case rmTransaction:
		return t.applyTransactionRecord(rec, f)
	case rmBtree, rmHash, rmGin, rmGist, rmSPGist, rmBRIN, rmSequence,
		rmCLOG, rmMultiXact, rmCommitTs, rmReplicationOrigin, rmLogicalMessage:
		return nil
	case rmGeneric: // an extension wrote pages in a format of its own
		if rec.xid == 0 {
			return t.applyPageWrite(rec)
		}
		return t.addTransactionChange(rec, Change{File: rec.file})
	case rmXLOG:
		switch rec.info & typeMask {
		case xlogUnusedC0, xlogUnusedF0:
			return t.applyUnknownRecord(rec)
		case xlogPageImage: // usually fills a new file, but pg_surgery changes existing rows with it
			return t.applyPageWrite(rec)
		}
		return nil
	case rmStorage:
		switch kind := rec.info & typeMask; {
		case kind == storageCreate && len(rec.data) >= fileLocatorSize:
			t.recordNewFile(rec.xid, parseFileLocator(rec.data))
			return nil
		case kind == storageTruncate:
			return nil // a truncation by VACUUM, or of a file that the transaction itself created
		}
	case rmStandby:
		switch kind := rec.info & typeMask; {
		case kind == standbyRunningXacts && len(rec.data) >= 20:
			// Removes transactions that ended without an abort record.
			t.removeTransactionsBefore(t.widenXID(le.Uint32(rec.data[16:]))) // oldestRunningXid
			return nil
		case kind == standbyLock:
			t.recordLocks(rec)
			return nil
		case kind == standbyInvalidations:
			return nil
		}
	}
	// Other records include those for databases, tablespaces and relation maps, whose changes take
	// effect as soon as they are replayed.
	return t.applyUnknownRecord(rec)
}

// applyUnknownRecord handles a record that may change anything, either at once or when
// its transaction commits.
func (t *transactionTracker) applyUnknownRecord(rec *record) *Commit {
	if rec.xid != 0 {
		t.findOrAddTransaction(rec.xid).incomplete = true
	}
	c := t.resetCommit(rec)
	c.Incomplete = true
	return c
}

func (t *transactionTracker) applyHeapRecord(rec *record) *Commit {
	change := Change{File: rec.file}
	switch operation := rec.info & operationMask; {
	case rec.manager == rmHeap2:
		if operation != heap2MultiInsert {
			return nil // the other seven types prune, freeze or lock rows, or serve logical decoding
		}
		if len(rec.data) < 4 {
			return t.applyUnknownRecord(rec)
		}
		change.Inserts = uint32(le.Uint16(rec.data[2:]))
	case operation == heapInsert:
		change.Inserts = 1
	case operation == heapUpdate, operation == heapHotUpdate:
		change.Updates = 1
	case operation == heapDelete:
		change.Deletes = 1
	case operation == heapInPlace:
		return t.applyPageWrite(rec)
	default:
		return nil // a row lock, the confirmation of an insert, or a note for logical decoding
	}
	return t.addTransactionChange(rec, change)
}

// addTransactionChange records a change that takes effect when the record's transaction commits.
func (t *transactionTracker) addTransactionChange(rec *record, change Change) *Commit {
	if rec.xid == 0 || !rec.hasFile {
		return t.applyUnknownRecord(rec)
	}
	tx := t.findOrAddTransaction(rec.xid)
	tx.database = cmp.Or(tx.database, rec.file.Database)
	t.changes -= len(tx.changes)
	tx.changes = addChange(tx.changes, change)
	t.changes += len(tx.changes)
	return nil
}

// applyPageWrite handles a record that changes a file at once, whether or not its transaction commits.
func (t *transactionTracker) applyPageWrite(rec *record) *Commit {
	if !rec.hasFile {
		return t.applyUnknownRecord(rec)
	}
	c := t.resetCommit(rec)
	c.InPlace, c.Database, c.Changes = true, rec.file.Database, append(c.Changes, Change{File: rec.file})
	return c
}

// recordLocks records the ACCESS EXCLUSIVE locks that a transaction has acquired (xl_standby_locks in storage/standbydefs.h).
func (t *transactionTracker) recordLocks(rec *record) {
	if rec.xid == 0 { // a checkpoint repeats the locks of all transactions
		return
	}
	c := byteCursor{data: rec.data}
	tx := t.findOrAddTransaction(rec.xid)
	for b := c.readArray(standbyLockSize); len(b) > 0; b = b[standbyLockSize:] {
		tx.locked = append(tx.locked, le.Uint32(b[8:]))
		t.changes++
	}
}

func (t *transactionTracker) recordNewFile(xid uint32, file File) {
	if xid != 0 {
		t.findOrAddTransaction(xid).createsStorage = true
		return
	}
	if len(t.newFiles) >= maxNewFiles {
		clear(t.newFiles)
		t.removeTransactionsBefore(t.newest + 1)
	}
	t.newFiles[file] = struct{}{}
}

func (t *transactionTracker) applyTransactionRecord(rec *record, f *format) *Commit {
	switch rec.info & operationMask {
	case xactCommit, xactCommitPrepared:
		return t.applyCommit(rec, f)
	case xactAbort, xactAbortPrepared:
		// If the record is cut off, removeTransactionsBefore removes the remaining entries later.
		done, _ := parseTransactionEndRecord(rec, f)
		t.endTransactionAndSubtransactions(&done, nil)
		for b := done.droppedFiles; len(b) > 0; b = b[fileLocatorSize:] {
			delete(t.newFiles, parseFileLocator(b))
		}
		return nil
	case xactPrepare, xactAssignment, xactInvalidations:
		return nil // the commit record repeats the contents of these records
	}
	return t.applyUnknownRecord(rec)
}

func (t *transactionTracker) applyCommit(rec *record, f *format) *Commit {
	done, ok := parseTransactionEndRecord(rec, f)
	c := t.resetCommit(rec)
	c.XID, c.Database = done.xid, done.database
	c.Incomplete = !ok || done.xid == 0 || t.widenXID(done.xid) < t.horizon
	c.Invalidates, c.DropsStorage = !ok || len(done.invalidations) > 0, len(done.droppedFiles) > 0
	t.endTransactionAndSubtransactions(&done, c)
	c.Changes = mergeChanges(c.Changes)
	slices.Sort(c.Locked)
	c.Locked = slices.Compact(c.Locked)
	for b := done.droppedFiles; len(b) > 0; b = b[fileLocatorSize:] {
		c.Dropped = append(c.Dropped, parseFileLocator(b))
	}
	t.applyInvalidations(c, done.invalidations)
	return c
}

func (t *transactionTracker) resetCommit(rec *record) *Commit {
	c := &t.commit
	*c = Commit{End: rec.end, Changes: c.Changes[:0], Relations: c.Relations[:0], Objects: c.Objects[:0], Dropped: c.Dropped[:0], Locked: c.Locked[:0]}
	return c
}

// endTransactionAndSubtransactions removes a transaction and the subtransactions that its commit or
// abort record lists. If c is not nil, it adds their changes to c.
func (t *transactionTracker) endTransactionAndSubtransactions(done *transactionEndRecord, c *Commit) {
	t.endTransaction(done.xid, c)
	for b := done.subxacts; len(b) > 0; b = b[4:] {
		t.endTransaction(le.Uint32(b), c)
	}
}

func (t *transactionTracker) endTransaction(xid uint32, c *Commit) {
	if xid == 0 {
		return
	}
	wide := t.widenXID(xid)
	tx := t.find(wide)
	if tx == nil {
		return
	}
	if c != nil {
		c.Changes, c.Locked = append(c.Changes, tx.changes...), append(c.Locked, tx.locked...)
		c.Database = cmp.Or(c.Database, tx.database)
		c.Incomplete = c.Incomplete || tx.incomplete
		c.CreatesStorage = c.CreatesStorage || tx.createsStorage
	}
	t.remove(wide, tx)
}

// findOrAddTransaction returns the entry for xid, and enforces the memory limits.
func (t *transactionTracker) findOrAddTransaction(xid uint32) *transaction {
	wide := t.widenXID(xid)
	if len(t.open) >= maxTransactions || t.changes >= maxChanges {
		t.removeTransactionsBefore(t.newest + 1)
	}
	tx := t.find(wide)
	if tx == nil {
		if n := len(t.unused); n > 0 {
			tx, t.unused = t.unused[n-1], t.unused[:n-1]
		} else {
			tx = new(transaction)
		}
		t.open[wide] = tx
	}
	t.last, t.lastXID = tx, wide
	return tx
}

func (t *transactionTracker) find(xid uint64) *transaction {
	if t.last != nil && t.lastXID == xid {
		return t.last
	}
	return t.open[xid]
}

// removeTransactionsBefore forgets all open transactions whose ID is lower than the given one. If
// one of them commits later, its commit is reported as having unknown changes (Commit.Incomplete).
func (t *transactionTracker) removeTransactionsBefore(horizon uint64) {
	t.horizon = max(t.horizon, horizon)
	for xid, tx := range t.open {
		if xid < horizon {
			t.remove(xid, tx)
		}
	}
}

func (t *transactionTracker) remove(xid uint64, tx *transaction) {
	delete(t.open, xid)
	t.last = nil
	t.changes -= len(tx.changes) + len(tx.locked)
	if cap(tx.changes) > recentChanges {
		tx.changes = nil // do not keep a large slice in the free list
	}
	*tx = transaction{changes: tx.changes[:0]}
	t.unused = append(t.unused, tx)
}

// addChange adds a change to a list. It searches only the end of the list and merges
// duplicates when the list is full, so a write to thousands of partitions stays cheap.
func addChange(changes []Change, change Change) []Change {
	for i := len(changes) - 1; i >= max(0, len(changes)-recentChanges); i-- {
		if changes[i].File == change.File {
			changes[i].addCounts(change)
			return changes
		}
	}
	if len(changes) == cap(changes) && len(changes) > recentChanges {
		changes = mergeChanges(changes)
		changes = slices.Grow(changes, len(changes))
	}
	return append(changes, change)
}

// mergeChanges sorts changes by file and merges those of the same file, in place.
func mergeChanges(changes []Change) []Change {
	if len(changes) < 2 {
		return changes
	}
	slices.SortFunc(changes, func(a, b Change) int {
		return cmp.Compare(uint64(a.Database)<<32|uint64(a.Number), uint64(b.Database)<<32|uint64(b.Number))
	})
	merged := changes[:0]
	for _, change := range changes {
		if n := len(merged); n > 0 && merged[n-1].File == change.File {
			merged[n-1].addCounts(change)
		} else {
			merged = append(merged, change)
		}
	}
	return merged
}

func (c *Change) addCounts(other Change) {
	c.Inserts = addSaturating(c.Inserts, other.Inserts)
	c.Updates = addSaturating(c.Updates, other.Updates)
	c.Deletes = addSaturating(c.Deletes, other.Deletes)
}

func addSaturating(a, b uint32) uint32 { return a + min(b, math.MaxUint32-a) }
