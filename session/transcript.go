package session

import (
	"errors"
	"slices"
	"strings"
	"time"

	"github.com/lsnproxy/lsnproxy/internal/placement"
	"github.com/lsnproxy/lsnproxy/internal/sqlstate"
	"github.com/lsnproxy/lsnproxy/route"
	"github.com/lsnproxy/lsnproxy/wire"
)

// A transaction that begins READ ONLY runs on a follower. Much that it may hold is
// refused there, means something else, or leaves something that has to be on the
// leader: LISTEN, SET TRANSACTION READ WRITE, advisory locks, functions that are
// not known. When such a statement comes, the transaction is begun anew on the
// leader, up to where it is. What it has read there is not read again: at READ
// COMMITTED every statement has a snapshot of its own, and the leader's is made to
// cover the follower's. Under REPEATABLE READ it has one snapshot, which the leader
// cannot take up, and an open cursor has one; so such a transaction cannot move once
// it has read. What begins anew tells another now().
//
// A transaction moves likewise when a statement asks for more than the follower was chosen for,
// by a token or a level, and the follower does not get there in time (catchUp). What a client
// sends up to a Flush is a batch of its own there, ended by a Sync of ours, which changes
// nothing in a transaction: so what comes behind can be taken to the leader.

// transaction is what the session knows of its present transaction.
type transaction struct {
	status     byte        // as the client was last told: idle, in a transaction, failed
	optimistic bool        // it has not begun on any server (optimistic.go)
	redefined  bool        // it may have changed definitions
	dropped    bool        // or taken some away
	localSet   bool        // it may have settings of its own
	temporary  bool        // it may have created temporary objects
	aborted    bool        // its connection was lost
	severed    *wire.Error // what to tell of a connection that was lost between requests
	bound      *batch      // what portals that were left to be executed in a later batch may be of: what counts only when they are executed
}

// transcript is what has brought a transaction on a follower to where it is.
type transcript struct {
	entries []entry // of statements; first the one that has begun it
	stuck   bool    // they are not all there
	portals []*portal

	policy *placement.Policy // that the follower was chosen by
	short  bool              // it may lack what a token stands for that was brought since

	isolation isolation

	// Of an optimistic transaction:
	readOnly    bool              // it was begun READ ONLY
	needsServer bool              // its next statement begins it on a server
	savepoints  []string          // oldest first
	readsPolicy *placement.Policy // see policyForReads
	readsFrom   *placement.Policy // what readsPolicy was derived from
}

// isolation is what is known of a transaction's isolation level.
type isolation uint8

const (
	isolationUnknown        isolation = iota
	isolationPerStatement             // each statement takes a snapshot
	isolationPerTransaction           // the first query takes the only one
)

// entry is one of them.
type entry struct {
	text   string  // haveRead, if it has only read; empty if not even that
	portal *portal // that it was run by, if it is still there
}

// haveRead stands in the transcript for all that was read and shown.
const haveRead = "SELECT 1"

// maxTranscript is how long it may become.
const maxTranscript = 100

// anyFollower is what a transaction was asked for that follows another at once.
var anyFollower = &placement.Policy{Level: placement.LevelEventual}

// record adds what a batch has done in a transaction on a follower, if it was run
// without an error.
func (s *session) record(note string) {
	o := &s.transcript
	if s.conn == nil || s.onLeader || s.cycle.failed || s.status != wire.InTx {
		return
	}
	if s.cycle.class.Chain { // with the characteristics of the one before
		*o = transcript{entries: []entry{{text: o.entries[0].text}}, policy: anyFollower}
		return
	}
	o.note(s, note)
}

// note records text, if any, and what the batch has done with portals.
func (o *transcript) note(s *session, text string) {
	if text != "" {
		o.add(entry{text: text})
	}
	o.recordPortals(s)
}

// hasRoom reports whether a batch with this text can be recorded.
func (o *transcript) hasRoom(text string) bool {
	const entriesPerBatch = 3
	return len(o.entries)+entriesPerBatch <= maxTranscript && !strings.Contains(text, "$")
}

func (o *transcript) add(d entry) {
	switch {
	case d.text == haveRead && d.portal == nil && o.reads() > 0:
	case len(o.entries) == maxTranscript || len(o.entries) > 0 && strings.Contains(d.text, "$"): // it may have parameters
		o.stuck = true
	default:
		o.entries = append(o.entries, d)
	}
}

// reads counts what stands there for reads.
func (o *transcript) reads() (n int) {
	for i := range o.entries {
		if o.entries[i].text == haveRead {
			n++
		}
	}
	return n
}

// textOf returns the statement that a batch of one statement runs.
func (s *session) textOf() string {
	for i := range s.cycle.steps {
		st := &s.cycle.steps[i]
		var text []byte
		switch {
		case st.typ == wire.Query:
			text, _, _ = wire.CString(s.bodyOf(st))
		case (st.typ == wire.Parse || st.typ == wire.Bind) && st.stmt != nil:
			text, _, _ = wire.CString(st.stmt.body)
		default:
			continue
		}
		return string(text)
	}
	return ""
}

// stayOrMove looks whether a batch may run on the follower that the transaction
// is on, and if not takes the transaction to the leader. What it returns is to be
// recorded if all goes well.
func (s *session) stayOrMove(b *batch) (note string, err error) {
	class := &b.class
	if s.asksMore(class) {
		if err := s.catchUp(b); err != nil || s.onLeader {
			return "", err
		}
	} else if s.policy.Level == placement.LevelAuto && s.status == wire.InTx && s.cycle.binds && readsRows(class) {
		if err := s.keepCurrent(b); err != nil || s.onLeader {
			return "", err
		}
	}
	switch {
	case s.status == wire.Idle:
		return "", nil
	case s.status == wire.InTx && b.complete && !s.cycle.binds: // portals that are there, or are not; and nothing is run that is only prepared
		return s.entryFor(class), nil
	case stays(class):
		return s.entryFor(class), nil
	case s.status == wire.Failed || !b.complete && class.Pin == route.PinNone && !class.Unreplicated && !class.Dynamic:
		return "", nil
	case class.Reason == route.ReasonUnreadable && class.CopyIn && class.Pin == route.PinNone: // no server can read it
		return "", nil
	}
	moves, err := s.mayMove()
	switch {
	case err != nil:
		return "", err
	case moves:
		return "", s.moveToLeader(b)
	case class.Pin != route.PinNone || class.Reason == route.ReasonLocking:
		return "", errOnFollower
	}
	return "", s.refuseUnreplicated(class)
}

// asksMore reports whether a batch is to show, in a transaction on a follower, what that may
// miss: because of a token or a level that has come since it was chosen.
func (s *session) asksMore(class *route.Class) bool {
	o := &s.transcript
	if s.policy == o.policy && !o.short || s.status != wire.InTx || o.policy == nil { // nearly always; the server may have begun one by itself
		return false
	}
	return readsRows(class) && (o.short && s.policy.Remembers() || s.policy.Exceeds(o.policy))
}

// readsRows reports whether a statement is a query or opens a cursor.
func readsRows(class *route.Class) bool {
	return !class.Bare && (class.Kind == route.Read || class.Opens)
}

// keepCurrent holds each snapshot of a transaction on a follower to level auto. If the follower lacks
// a commit, the transaction moves to the leader, or waits if it cannot move.
func (s *session) keepCurrent(b *batch) error {
	o := &s.transcript
	if o.reads() > 0 || len(o.portals) > 0 {
		if renews, err := s.renews(); err != nil || !renews {
			return err
		}
		s.placeByTables(b)
		defer s.placeByDatabase()
	}
	isCurrent := func() (bool, error) {
		r, err := s.place(^(1 << uint(s.conn.Node)), false)
		return err == nil && (r.why == placement.WhyStale || !r.leader && s.proven()), err
	}
	if current, err := isCurrent(); current || err != nil {
		return err
	}
	if moves, err := s.mayMove(); err != nil {
		return err
	} else if moves {
		return s.moveToLeader(b)
	}
	was, patient := s.policy, *s.policy
	patient.Waits[patient.Level] = placement.LevelWait{Set: true, Time: s.srv.options().LeaderWait}
	s.policy = &patient
	defer func() { s.policy = was }()
	if current, err := isCurrent(); current || err != nil {
		return err
	}
	return errKeepsSnapshot
}

// catchUp sees to it that the transaction shows what is asked of it: on its follower, if
// that has got there or does so in time, and otherwise on the leader.
func (s *session) catchUp(b *batch) error {
	o, conn := &s.transcript, s.conn
	known := s.memory.Node() != conn.Node || s.memory.At() >= conn.Opened || s.settle(time.Now().Add(s.policy.Budget())) // as for assure
	r, err := s.place(^(1 << uint(conn.Node)), false)
	if err != nil || r.why == placement.WhyStale {
		return err
	}
	begins := o.reads() == 0 && len(o.portals) == 0 // it has no snapshot yet
	stays := known && !r.leader && s.proven()
	if stays && !begins {
		if stays, err = s.renews(); err != nil {
			return err
		}
	}
	if stays {
		if begins {
			both := s.policy.Join(o.policy)
			o.policy = &both
		}
		o.short = o.short && !s.policy.Remembers()
		s.remembersReads = s.remembersReads || s.remembers(r)
		return nil
	}
	moves, err := s.mayMove()
	switch {
	case err != nil:
		return err
	case !moves:
		return errKeepsSnapshot
	}
	return s.moveToLeader(b)
}

// renews reports whether each statement of the transaction has a snapshot of its own. The
// transaction must have run a query, after which its level cannot change.
func (s *session) renews() (bool, error) {
	o := &s.transcript
	if o.isolation != isolationUnknown {
		return o.isolation == isolationPerStatement, nil
	}
	var level string
	err := s.askBeforeBatch(func() (err error) {
		level, err = s.askValue("SHOW transaction_isolation")
		return err
	})
	if takesSnapshotPerStatement(level) {
		o.isolation = isolationPerStatement
	} else if level != "" {
		o.isolation = isolationPerTransaction
	}
	return o.isolation == isolationPerStatement, err
}

// errKeepsSnapshot refuses what a transaction cannot show any more.
var errKeepsSnapshot = &wire.Error{
	Code: sqlstate.ActiveTransaction, Message: "this transaction cannot show what its token or level asks for by now",
	Detail: "It is on a follower, and keeps a snapshot of that or has done too much to begin anew on the leader.",
	Hint:   "Bring the token or choose the level with BEGIN, or before the first query; or begin the transaction without READ ONLY.",
}

// stays reports whether a statement in a transaction is the same on a follower as on
// the leader.
func stays(class *route.Class) bool {
	switch class.Kind {
	case route.Begin, route.BeginReadOnly: // in a transaction they may give it other characteristics
		return false
	case route.Write:
	default:
		return true
	}
	if class.Pin != route.PinNone || class.Currval || class.Prepared != route.PreparedNone {
		return false
	}
	switch class.Reason {
	case route.ReasonSavepoint, route.ReasonCursor, route.ReasonSessionState: // the last, settings of the transaction
		return true
	case route.ReasonRowLocking: // refused since the transaction is READ ONLY (ExecCheckXactReadOnly in executor/execMain.c)
		return true
	case route.ReasonSetting:
		return !slices.Contains(namingSettings, class.Name)
	}
	return false
}

// namingSettings are those whose values name what the leader may have and the follower
// not yet.
var namingSettings = []string{
	"role", "session_authorization", "default_text_search_config", "default_tablespace", "temp_tablespaces", "default_table_access_method",
}

// entryFor returns what is to be recorded for a batch that stays, but for what its
// portals do.
func (s *session) entryFor(class *route.Class) string {
	for i := range s.cycle.steps {
		switch st := &s.cycle.steps[i]; {
		case st.typ == wire.Query && i == 0:
			return entryOf(class, s.textOf())
		case st.typ == wire.Query:
			return haveRead
		case (st.typ == wire.Parse || st.typ == wire.Bind) && st.stmt != nil:
			if c := s.classOf(st.stmt); analysed(&c) {
				return haveRead
			}
		}
	}
	return ""
}

// entryOf returns what is to be recorded for a statement that stays.
func entryOf(class *route.Class, text string) string {
	switch {
	case class.Kind == route.Empty || class.Kind == route.Own || class.Kind == route.Commit || class.Kind == route.Rollback || len(text) == 0:
		return ""
	case class.Kind == route.Read && class.Bare: // SHOW takes no snapshot (PlannedStmtRequiresSnapshot in tcop/pquery.c)
		return ""
	case class.Kind == route.Read, class.Reason == route.ReasonCursor:
		return haveRead
	}
	return text
}

// analysed reports whether it takes a snapshot to prepare a statement (analyze_requires_snapshot
// in parser/analyze.c).
func analysed(class *route.Class) bool {
	switch class.Reason {
	case route.ReasonTransaction, route.ReasonSavepoint, route.ReasonSessionState, route.ReasonSetting, route.ReasonUtility, route.ReasonEmpty:
		return false
	}
	return !class.Bare
}

// mayMove reports whether the transaction can be begun anew on the leader.
func (s *session) mayMove() (bool, error) {
	o := &s.transcript
	again, lost := o.remadePortals(s.replacesPortal())
	switch {
	case o.stuck || len(o.entries) == 0 || lost:
		return false, nil
	case o.reads() == 0 && len(o.portals) == 0:
		return true, nil
	}
	var found string
	err := s.askBeforeBatch(func() (err error) {
		found, err = s.askValue("SELECT pg_catalog.concat(pg_catalog.current_setting('transaction_isolation'), (SELECT pg_catalog.count(*)" +
			" FROM pg_catalog.pg_cursors WHERE name OPERATOR(pg_catalog.<>) ALL (ARRAY['','" + asking + "'" + again + "])))")
		return err
	})
	level, moves := strings.CutSuffix(found, "0")
	return moves && (o.reads() == 0 || takesSnapshotPerStatement(level)), err
}

// errOnFollower refuses what must not be left on a follower.
var errOnFollower = &wire.Error{
	Code: sqlstate.ReadOnlyTransaction, Message: "cannot leave a lock or anything of the session behind in a read-only transaction that has read from a snapshot of a follower",
	Hint: "Make this the first statement of the transaction, close its cursors, or begin it without READ ONLY.",
}

// moveToLeader leaves the follower and begins the transaction on the leader.
func (s *session) moveToLeader(b *batch) error {
	s.endOnFollower()
	err := s.beginOnLeader(b)
	if err != nil {
		s.aborted, s.status = true, wire.Failed
	}
	return err
}

// endOnFollower ends a transaction that has only read on a follower, unless the connection
// is gone already.
func (s *session) endOnFollower() {
	if s.conn == nil {
		return
	}
	if state, err := s.stateAfter(func() { s.askQuery("ROLLBACK") }); err != nil || state != wire.Idle {
		s.destroy()
	} else {
		s.release()
	}
}

// beginOnLeader runs the transcript on the leader. That writes nothing, so it is repeated on another
// connection if one is lost or does not take the session's settings.
func (s *session) beginOnLeader(b *batch) error {
	s.status, s.remembersReads = wire.Idle, true
	for try := 1; ; try++ {
		_, err := s.takeLeader(b)
		if err == nil {
			err = s.checkToken()
		}
		if err == nil {
			err = s.runTranscript(b)
		}
		if err == nil {
			return nil
		}
		if isMisfit(err) && s.cycle.resets { // another session is to blame, and a new connection needs no reset
			try--
		}
		s.dropFailedBegin()
		if (isMisfit(err) || isLoss(err)) && !s.cancelled && try < maxMisfits {
			continue
		}
		if misfit, ok := errors.AsType[*misfitError](err); ok {
			return misfit.cause
		}
		if lost, ok := errors.AsType[*lostError](err); ok {
			told := lostText(lost.cause, s.cycle.fatal)
			if lost.ends {
				told.Severity = "FATAL"
			}
			return told
		}
		return err
	}
}

// dropFailedBegin closes the connection, if any, on which the transcript could not be run.
func (s *session) dropFailedBegin() {
	if s.conn != nil {
		s.out.discard(s.conn)
		s.dropUp()
		s.destroy()
	}
	s.status, s.cycle.resets = wire.Idle, false
}

// runTranscript brings a new transaction on the held connection to where the client's is.
func (s *session) runTranscript(b *batch) (err error) {
	o := &s.transcript
	replaced, snapshot := s.replacesPortal(), s.takesSnapshot(&b.class)
	for _, d := range o.entries {
		switch p := d.portal; {
		case p != nil && p.stmt != nil && p.done && !(replaced && p.name == "" && d.text == haveRead): // a command costs no more by its portal
			err = s.rerunEntry(d)
		case d.text != "" && !(d.text == haveRead && snapshot):
			s.status, err = s.stateAfter(func() { s.ask(d.text) })
		}
		switch {
		case err != nil:
			return err
		case s.cancelled && s.status != wire.InTx:
			return errCancelled
		case s.status != wire.InTx:
			return &lostError{cause: errors.New("the transaction could not be begun again")}
		}
	}
	if o.reads() == 0 {
		o.isolation = isolationUnknown // SET TRANSACTION may still change it
	}
	return nil
}

// rerunEntry runs on the leader what a portal of the client's has run.
func (s *session) rerunEntry(d entry) (err error) {
	run := func() { s.askByPortal(d.portal.name, d.portal.stmt.body, d.portal.bind) }
	if d.text == haveRead || d.text == "" { // it may fail now
		return s.askBeforeBatch(func() error { return s.tentatively(run) })
	}
	s.status, err = s.stateAfter(run)
	return err
}

// takesSnapshot reports whether the gathered batch is a statement that takes a snapshot
// before anything is run.
func (s *session) takesSnapshot(class *route.Class) bool {
	return s.cycle.binds && class.Kind == route.Write && !class.Multi && class.Reason != route.ReasonUnreadable && analysed(class)
}
