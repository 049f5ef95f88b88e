package history

import (
	"cmp"
	"fmt"
	"strconv"
	"time"
)

// The numbers of rows are small, so that a session's private rows are often deleted and inserted
// again, and many sessions write each shared row. Every rowGroupPeriod, the workload moves to a new
// group of shared rows, because the linearizability search needs memory quadratic in the number of
// operations on one row.
const (
	ownRows        = 4
	sharedRows     = 8
	rowGroupPeriod = 10 * time.Second
	rowGroups      = 64 // the groups are reused after this many periods
)

// setupStatements create the tables of the workload. Shared rows start at version 0.
var setupStatements = []string{
	"DROP TABLE IF EXISTS history_own, history_shared",
	`CREATE TABLE history_own (session bigint, key bigint, version bigint NOT NULL, PRIMARY KEY (session, key))`,
	`CREATE TABLE history_shared (key bigint PRIMARY KEY, version bigint NOT NULL, session bigint NOT NULL, n bigint NOT NULL)
		WITH (fillfactor = 50)`,
	fmt.Sprintf("INSERT INTO history_shared SELECT key, 0, 0, 0 FROM generate_series(1, %d) AS key", sharedRows*rowGroups),
}

// The statements of the workload, as indices into statementSQL.
const (
	begin = iota
	beginReadOnly
	beginRepeatable
	commit
	rollback
	insertOwn
	updateOwn
	deleteOwn
	bumpShared
	readOwn
	readShared
	readAllShared
)

var statementSQL = [...]string{
	begin:           "BEGIN",
	beginReadOnly:   "BEGIN READ ONLY",
	beginRepeatable: "BEGIN ISOLATION LEVEL REPEATABLE READ READ ONLY",
	commit:          "COMMIT",
	rollback:        "ROLLBACK",
	insertOwn:       "INSERT INTO history_own (session, key, version) VALUES ($1, $2, $3)",
	updateOwn:       "UPDATE history_own SET version = $3 WHERE session = $1 AND key = $2",
	deleteOwn:       "DELETE FROM history_own WHERE session = $1 AND key = $2",
	bumpShared:      "UPDATE history_shared SET version = version + 1, session = $1, n = $2 WHERE key = $3 RETURNING version",
	readOwn:         "SELECT session, key, version FROM history_own WHERE session = $1 AND key = $2",
	readShared:      "SELECT key, version, session, n FROM history_shared WHERE key = $1",
	readAllShared:   "SELECT key, version, session, n FROM history_shared WHERE key BETWEEN $1 AND $2 ORDER BY key",
}

// newStatement returns one of statementSQL with its arguments. The prepared statement names are
// rotated by session ID, so that the same name means different SQL in different sessions, as in
// applications that number their statements.
func (s *session) newStatement(which int, args ...int64) statement {
	return statement{
		name: "h" + strconv.Itoa((which+s.id)%len(statementSQL)),
		sql:  statementSQL[which],
		args: args,
	}
}

func (s *session) randomOwnKey() Key { return Key{Owner: s.id, N: 1 + s.rng.IntN(ownRows)} }

func (s *session) randomSharedKey() Key {
	return Key{N: 1 + int(s.run.now()/rowGroupPeriod)%rowGroups*sharedRows + s.rng.IntN(sharedRows)}
}

func (s *session) randomKey() Key {
	if s.rng.IntN(3) == 0 {
		return s.randomSharedKey()
	}
	return s.randomOwnKey()
}

func (s *session) randomMode() SendMode { return SendMode(s.rng.IntN(3)) }

// planWrite returns the event for the next write to the row k. The kind of write depends on whether
// the row exists.
func (s *session) planWrite(p Protocol, mode SendMode, k Key) Event {
	s.writes++
	w := Event{Session: s.id, Protocol: p, Mode: mode, Key: k, Version: s.writes, Start: s.run.now()}
	switch {
	case k.Owner == 0:
		w.Kind, w.Version, w.WriteID = Increment, 0, WriteID{Session: s.id, N: s.writes}
	case !s.present[k.N]:
		w.Kind = Insert
	case s.rng.IntN(4) == 0:
		w.Kind, w.Absent = Delete, true
	default:
		w.Kind = Update
	}
	return w
}

// writeStatement returns the statement that performs the write w.
func (s *session) writeStatement(w Event) statement {
	session, key := int64(s.id), int64(w.Key.N)
	switch w.Kind {
	case Insert:
		return s.newStatement(insertOwn, session, key, w.Version)
	case Update:
		return s.newStatement(updateOwn, session, key, w.Version)
	case Delete:
		return s.newStatement(deleteOwn, session, key)
	default:
		return s.newStatement(bumpShared, session, w.WriteID.N, key)
	}
}

// readStatement returns a statement that reads the row k. For a shared row it sometimes reads the
// whole row group.
func (s *session) readStatement(k Key) statement {
	switch {
	case k.Owner != 0:
		return s.newStatement(readOwn, int64(k.Owner), int64(k.N))
	case s.rng.IntN(4) == 0:
		first := k.N - (k.N-1)%sharedRows
		return s.newStatement(readAllShared, int64(first), int64(first+sharedRows-1))
	default:
		return s.newStatement(readShared, int64(k.N))
	}
}

// runWriteReadPair runs one write and the reads that follow it. errRefused ends only the pair; any other
// error ends the session.
func (s *session) runWriteReadPair(p Protocol) error {
	if s.reader {
		return s.runReader(p)
	}
	switch p {
	case Simple:
		return s.runAutocommit(p, Query)
	case Extended:
		return s.runAutocommit(p, Unnamed)
	case Prepared:
		return s.runAutocommit(p, Named)
	case Transaction:
		return s.runTransaction(s.randomMode())
	case ReadOnly:
		return s.runReadOnly(s.randomMode())
	case Pipelined:
		return s.runPipelined(s.randomMode())
	case Multi:
		return s.runMultiStatement()
	default:
		panic(fmt.Sprintf("bug: protocol %d", p))
	}
}

// runAutocommit writes a row and reads it back. Half of the time it also reads a random row.
func (s *session) runAutocommit(p Protocol, mode SendMode) error {
	k := s.randomKey()
	if err := s.writeRow(p, mode, k); err != nil {
		return err
	}
	if err := s.readRow(p, mode, k); err != nil || s.rng.IntN(2) == 0 {
		return err
	}
	return s.readRow(p, mode, s.randomKey())
}

// runTransaction writes one or two rows in an explicit transaction, which it sometimes rolls back,
// and then reads one of them outside the transaction. Half of the transactions read before they
// write. None reads after writing, because that read would see uncommitted data.
func (s *session) runTransaction(mode SendMode) error {
	began := s.run.now()
	if _, err := s.exec(mode, s.newStatement(begin)); err != nil {
		return err
	}
	if s.rng.IntN(2) == 0 {
		if err := s.readRowSince(began, Transaction, mode, s.randomKey()); err != nil {
			return err
		}
	}
	writes := []Event{s.planWrite(Transaction, mode, s.randomOwnKey())}
	if s.rng.IntN(2) == 0 {
		writes = append(writes, s.planWrite(Transaction, mode, s.randomSharedKey()))
	}
	for i := range writes {
		writes[i].Start = s.run.now()
		r, err := s.exec(mode, s.writeStatement(writes[i]))
		if err == nil && !s.tookEffect(&writes[i], r) {
			err = errRefused
		}
		if err != nil {
			// No COMMIT was sent, so the writes are certain to be rolled back.
			s.recordWrites(Failed, writes...)
			return err
		}
	}
	if err := s.endTransaction(mode, writes); err != nil {
		return err
	}
	return s.readRow(Transaction, s.randomMode(), writes[s.rng.IntN(len(writes))].Key)
}

// endTransaction commits the open transaction, or rolls it back one time in eight, and records its
// writes.
func (s *session) endTransaction(mode SendMode, writes []Event) error {
	if s.rng.IntN(8) == 0 {
		_, err := s.exec(mode, s.newStatement(rollback))
		s.recordWrites(Failed, writes...)
		return err
	}
	responses, err := s.sendRequests(request{mode: mode, statements: []statement{s.newStatement(commit)}})
	outcome := outcomeOf(responses, 0)
	if outcome == Acked && responses[0].results[0].tag != "COMMIT" {
		outcome = Failed // COMMIT of a failed transaction returns the tag ROLLBACK
	}
	s.recordWrites(outcome, writes...)
	if err == nil && outcome == Failed {
		err = errRefused
	}
	return err
}

// runReadOnly writes a row, and then reads that row and others in a read-only transaction.
func (s *session) runReadOnly(mode SendMode) error {
	k := s.randomKey()
	if err := s.writeRow(ReadOnly, mode, k); err != nil {
		return err
	}
	return s.readInTransaction(mode, k, s.randomSharedKey(), s.randomKey())
}

// readInTransaction reads rows in a read-only transaction.
func (s *session) readInTransaction(mode SendMode, keys ...Key) error {
	start, began := beginReadOnly, s.run.now()
	if s.rng.IntN(2) == 0 {
		start = beginRepeatable
	}
	if _, err := s.exec(mode, s.newStatement(start)); err != nil {
		return err
	}
	for _, k := range keys {
		if err := s.readRowSince(began, ReadOnly, mode, k); err != nil {
			return err
		}
	}
	_, err := s.exec(mode, s.newStatement(commit))
	return err
}

// runPipelined sends a write and one or two reads, each with its own Sync or Query, before it reads
// any response. On a direct connection the reads would run after the write.
func (s *session) runPipelined(mode SendMode) error {
	w := s.planWrite(Pipelined, mode, s.randomKey())
	keys := []Key{w.Key}
	if s.rng.IntN(2) == 0 {
		keys = append(keys, s.randomSharedKey())
	}
	requests := []request{{mode: mode, statements: []statement{s.writeStatement(w)}}}
	for _, k := range keys {
		requests = append(requests, request{mode: mode, statements: []statement{s.readStatement(k)}})
	}
	responses, err := s.sendRequests(requests...)
	outcome := outcomeOf(responses, 0)
	if outcome == Acked { // a later read in the pipeline may report a different token
		w.Token = responses[0].token
	}
	if outcome == Acked && !s.tookEffect(&w, responses[0].results[0]) {
		outcome = Failed
	}
	s.recordWrites(outcome, w)
	for i, k := range keys {
		if i+1 >= len(responses) || responses[i+1].err != nil {
			continue
		}
		e := Event{Protocol: Pipelined, Mode: mode, Key: k, Start: w.Start}
		err = cmp.Or(err, s.recordRead(e, responses[i+1].results[0]))
	}
	return err
}

// runMultiStatement sends two writes and a read of the session's private row in one Query, which is
// one implicit transaction. It then reads both written rows in a second Query.
func (s *session) runMultiStatement() error {
	own, shared := s.planWrite(Multi, Query, s.randomOwnKey()), s.planWrite(Multi, Query, s.randomSharedKey())
	responses, err := s.sendRequests(request{statements: []statement{s.writeStatement(own), s.writeStatement(shared), s.readStatement(own.Key)}})
	outcome := outcomeOf(responses, 0)
	if outcome != Acked {
		s.recordWrites(outcome, own, shared)
		return cmp.Or(err, errRefused)
	}
	results := responses[0].results
	for i, w := range []Event{own, shared} {
		if s.tookEffect(&w, results[i]) {
			s.recordWrites(Acked, w)
		} else {
			s.recordWrites(Failed, w)
		}
	}
	if err := s.recordRead(Event{Protocol: Multi, Key: own.Key, Start: own.Start}, results[2]); err != nil {
		return err
	}

	start := s.run.now()
	responses, err = s.sendRequests(request{statements: []statement{s.readStatement(own.Key), s.readStatement(shared.Key)}})
	if outcomeOf(responses, 0) != Acked {
		return cmp.Or(err, errRefused)
	}
	for i, k := range []Key{own.Key, shared.Key} {
		err = cmp.Or(err, s.recordRead(Event{Protocol: Multi, Key: k, Start: start}, responses[0].results[i]))
	}
	return err
}

// runReader reads shared rows with the protocol p, and does not write.
func (s *session) runReader(p Protocol) error {
	mode, keys := s.randomMode(), []Key{s.randomSharedKey(), s.randomSharedKey()}
	var requests []request
	switch p {
	case Simple:
		return s.readRow(p, Query, keys[0])
	case Extended:
		return s.readRow(p, Unnamed, keys[0])
	case Prepared:
		return s.readRow(p, Named, keys[0])
	case Multi:
		requests = []request{{statements: []statement{s.readStatement(keys[0]), s.readStatement(keys[1])}}}
	case Pipelined:
		for _, k := range keys {
			requests = append(requests, request{mode: mode, statements: []statement{s.readStatement(k)}})
		}
	default:
		return s.readInTransaction(mode, keys...)
	}
	start := s.run.now()
	responses, err := s.sendRequests(requests...)
	var results []result
	for _, a := range responses {
		if a.err == nil {
			results = append(results, a.results...)
		}
	}
	if len(results) < len(keys) {
		return cmp.Or(err, errRefused)
	}
	for i, k := range keys {
		err = cmp.Or(err, s.recordRead(Event{Protocol: p, Mode: mode, Key: k, Start: start}, results[i]))
	}
	return err
}
