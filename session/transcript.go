package session

import (
	"errors"
	"slices"
	"strings"
	"time"

	"github.com/lsnproxy/lsnproxy/internal/placement"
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
	optimistic bool        // it is optimistic and still on a follower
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
}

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
	if note != "" {
		o.add(entry{text: note})
	}
	o.recordPortals(s)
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
	if class.Bare || class.Kind != route.Read && !class.Opens {
		return false
	}
	return o.short && s.policy.Remembers() || s.policy.Exceeds(o.policy)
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

// renews reports whether each statement of the transaction has a snapshot of its own.
func (s *session) renews() (bool, error) {
	var level string
	err := s.askBeforeBatch(func() (err error) {
		level, err = s.askValue("SHOW transaction_isolation")
		return err
	})
	return level == "read committed" || level == "read uncommitted", err
}

// errKeepsSnapshot refuses what a transaction cannot show any more.
var errKeepsSnapshot = &wire.Error{
	Code: "25001", Message: "this transaction cannot show what its token or level asks for by now",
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
	return moves && (o.reads() == 0 || level == "read committed" || level == "read uncommitted"), err
}

// errOnFollower refuses what must not be left on a follower.
var errOnFollower = &wire.Error{
	Code: "25006", Message: "cannot leave a lock or anything of the session behind in a read-only transaction that has read from a snapshot of a follower",
	Hint: "Make this the first statement of the transaction, close its cursors, or begin it without READ ONLY.",
}

// moveToLeader leaves the follower and begins the transaction on the leader, by running
// the transcript.
func (s *session) moveToLeader(b *batch) error {
	s.endOnFollower()
	s.status = wire.Idle
	_, err := s.takeLeader(b)
	if err == nil {
		err = s.checkToken()
	}
	replaced, snapshot := s.replacesPortal(), s.takesSnapshot(&b.class)
	for i, d := range s.transcript.entries {
		if err != nil || i > 0 && s.status != wire.InTx {
			break
		}
		switch p := d.portal; {
		case p != nil && p.stmt != nil && p.done && !(replaced && p.name == "" && d.text == haveRead): // a command costs no more by its portal
			err = s.rerunEntry(d)
		case d.text != "" && !(d.text == haveRead && snapshot):
			s.status, err = s.stateAfter(func() { s.ask(d.text) })
		}
	}
	if err == nil && s.status == wire.InTx {
		return nil
	}
	if s.conn != nil {
		s.destroy()
	}
	s.aborted, s.status = true, wire.Failed
	var told *wire.Error
	if errors.As(err, &told) {
		return told
	}
	return lostText(err, nil)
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
