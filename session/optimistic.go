package session

import (
	"encoding/binary"
	"errors"
	"slices"
	"strings"

	"github.com/lsnproxy/lsnproxy/internal/placement"
	"github.com/lsnproxy/lsnproxy/route"
	"github.com/lsnproxy/lsnproxy/wire"
)

// At READ COMMITTED every statement takes a new snapshot, so nothing ties a transaction to a server
// while it has only read. An optimistic transaction (placement.Policy.Optimistic) therefore holds no
// connection. The proxy answers BEGIN, savepoint commands, COMMIT and ROLLBACK itself (control.go) and
// records them in the transcript. Each read is placed on its own and runs outside a transaction block.
// The first statement that needs the transaction begins it on a server, by running the transcript.
//
// What a transaction writes may depend on what it has read. So unless it is READ ONLY, each of its
// reads must see every earlier commit, whatever the session's level: otherwise updates would be lost.
//
// While one of its reads runs, s.status is the server's state, idle. The client is told otherwise:
// see clientStatus.

// errNeedsTransaction says that a read of an optimistic transaction was refused, perhaps because it writes.
var errNeedsTransaction = errors.New("the statement must run inside the transaction")

// mayDeferBegin reports whether the proxy may answer a BEGIN of this class without a server.
func (s *session) mayDeferBegin(class *route.Class) bool {
	return s.status == wire.Idle && s.conn == nil && !s.aborted && s.mode == ModeTransaction && !s.readOnly && !s.serializable &&
		(class.Kind == route.BeginReadOnly || class.Kind == route.Begin && class.Plain)
}

// wouldBeOptimistic reports whether a batch begins an optimistic transaction, unless this is a dry run.
func (s *session) wouldBeOptimistic(b *batch) bool {
	return s.mayDeferBegin(&b.class) && s.policy.Optimistic && s.policy.Level != placement.LevelLeader &&
		(b.class.Kind == route.Begin || s.policy.Remembers()) // else reads may go back in time from one follower to the next
}

// deferBegin answers a BEGIN that needs no server yet, and reports whether the batch was one.
func (s *session) deferBegin(b *batch) (bool, error) {
	optimistic := !s.policy.Advise && s.wouldBeOptimistic(b)
	if !optimistic && !b.leading {
		return false, nil
	}
	control, ok := s.parseControl(b)
	if optimistic = optimistic && !control.Snapshot; !ok || !optimistic && !b.leading {
		return false, nil
	}
	s.optimistic = true
	s.transcript = transcript{policy: s.policy, readOnly: b.class.Kind == route.BeginReadOnly, needsServer: !optimistic}
	return true, s.answerControl(b, control.Tag, wire.InTx)
}

// serveOptimistic serves a batch of an optimistic transaction. If the batch needs the transaction
// on a server, it begins it there and reports false.
func (s *session) serveOptimistic(b *batch) (served bool, err error) {
	if tag, status, ok := s.controlOutcome(b); ok {
		return true, s.answerControl(b, tag, status)
	}
	if s.needsNoServer(b) {
		return true, s.serveLocally()
	}
	toLeader := !s.transcript.readOnly || s.status == wire.Failed
	if s.mayReadAlone(b) {
		if err := s.readAlone(b); err != errNeedsTransaction {
			return true, err
		}
		s.cycle.class, toLeader = b.class, true
	}
	return false, s.beginOnServer(b, toLeader)
}

// controlOutcome returns the command tag and the next state if the batch is a command that ends the
// transaction or concerns a savepoint, and the proxy can answer it. It updates the list of savepoints.
func (s *session) controlOutcome(b *batch) (tag string, status byte, ok bool) {
	o, class, failed := &s.transcript, &b.class, s.status == wire.Failed
	if class.Kind == route.Commit || class.Kind == route.Rollback {
		control, ok := s.parseControl(b)
		if failed {
			control.Tag = "ROLLBACK"
		}
		return control.Tag, wire.Idle, ok
	}
	if class.Savepoint == route.SavepointNone || o.needsServer || !s.isPlainCommand(b) || !o.hasRoom(s.textOf()) {
		return "", 0, false
	}
	newest := len(o.savepoints) - 1
	for newest >= 0 && o.savepoints[newest] != class.Name {
		newest--
	}
	switch {
	case class.Savepoint == route.SavepointDefine && !failed:
		o.savepoints, tag = append(o.savepoints, class.Name), "SAVEPOINT"
	case class.Savepoint == route.SavepointRelease && !failed && newest >= 0:
		o.savepoints, tag = slices.Delete(o.savepoints, newest, len(o.savepoints)), "RELEASE"
	case class.Savepoint == route.SavepointRollback && newest >= 0:
		o.savepoints, tag = o.savepoints[:newest+1], "ROLLBACK"
	}
	return tag, wire.InTx, tag != ""
}

// mayReadAlone reports whether a batch has the same result outside the transaction.
func (s *session) mayReadAlone(b *batch) bool {
	class := &b.class
	if strings.Contains(s.path, "pg_temp") { // current_schema() may create that schema
		return false
	}
	return s.status == wire.InTx && !s.transcript.needsServer && s.policy.Level != placement.LevelLeader &&
		b.complete && b.texts > 0 && reads(class.Kind) && s.mayFollow(b) && !leavesState(class) &&
		s.transcript.hasRoom("") && !s.sharesPortal() && !s.usesStartTime(class) && s.isReadCommitted()
}

// leavesState reports whether a read may change something that its transaction keeps or rolls back.
func leavesState(class *route.Class) bool {
	return class.Sets != "" || class.Local || class.Pin != route.PinNone || class.Frees != route.PinNone ||
		class.Prepared != route.PreparedNone || class.Dynamic || class.Opens || class.Temporary || class.Schema
}

// readAlone runs a read of an optimistic transaction outside a transaction block.
func (s *session) readAlone(b *batch) error {
	policy, note := s.policy, s.entryFor(&b.class)
	s.watchPortals(b)
	if !s.transcript.readOnly {
		s.policy = s.transcript.policyForReads(policy)
	}
	s.status = wire.Idle
	err := s.read(b)
	s.policy = policy
	if _, told := asError(err); told && s.conn != nil {
		s.release()
	}
	switch {
	case err != nil: // the caller reports it, and fails the transaction
		s.status = wire.InTx
	case s.status == wire.Idle:
		s.status = s.clientStatus(wire.Idle)
		if s.status == wire.InTx {
			s.transcript.note(s, note)
		}
	}
	return err
}

// policyForReads returns the policy for the reads of a transaction that may write.
func (o *transcript) policyForReads(p *placement.Policy) *placement.Policy {
	if o.readsFrom != p {
		raised := p.ForWritingTransaction()
		o.readsFrom, o.readsPolicy = p, &raised
	}
	return o.readsPolicy
}

// mayWriteLater reports whether the current read belongs to a transaction that may write.
func (s *session) mayWriteLater() bool { return s.optimistic && !s.transcript.readOnly }

// clientStatus returns the transaction state that the client is told when a server reports status.
func (s *session) clientStatus(status byte) byte {
	switch {
	case !s.optimistic:
		return status
	case s.cycle.failed:
		return wire.Failed
	default:
		return wire.InTx
	}
}

// beginOnServer begins the transaction on a server, in the state in which the client knows it. If that
// fails, the transaction stays optimistic, so that the client can roll back without a server.
func (s *session) beginOnServer(b *batch, toLeader bool) (err error) {
	status := s.status
	s.optimistic, s.status = false, wire.Idle
	if toLeader {
		err = s.beginOnLeader(b)
	} else {
		err = s.beginOnFollower(b)
	}
	if err != nil {
		s.optimistic, s.status = true, status
		return err
	}
	if status == wire.Failed {
		if s.breakTransaction(); s.conn == nil {
			s.optimistic, s.aborted = true, false
			return &errStillFailed
		}
	}
	return nil
}

// beginOnFollower places a READ ONLY transaction like a read of the whole database, and runs its
// transcript there.
func (s *session) beginOnFollower(b *batch) error {
	s.transcript.policy, s.transcript.short, s.conflicted = s.policy, false, false
	for t := (tries{count: 1}); ; t.count++ {
		r, err := s.place(t.nodes, false)
		if err != nil {
			return err
		}
		if r.leader {
			return s.beginOnLeader(b)
		}
		s.remembersReads = s.remembers(r)
		if lent, err := s.lend(b, &r, &t); err != nil {
			return err
		} else if !lent {
			continue
		}
		if err = s.align(b); err == nil {
			err = s.runTranscript(b)
		}
		if err == nil {
			return nil
		}
		s.dropFailedBegin()
		if t.failed(r.node); s.cancelled {
			return errCancelled
		}
	}
}

// sharesPortal reports whether the gathered batch uses a portal of an earlier batch, or leaves one
// that has rows for a later batch. Portals end with the server's transaction.
func (s *session) sharesPortal() bool {
	bound, unfinished := false, false
	for i := range s.cycle.steps {
		st := &s.cycle.steps[i]
		portal, rest, ok := wire.CString(s.bodyOf(st))
		switch {
		case st.typ == wire.Bind:
			if !ok || len(portal) > 0 {
				return true
			}
			bound, unfinished = true, true
		case st.typ == wire.Execute:
			if !ok || !bound || len(portal) > 0 || len(rest) != 4 || binary.BigEndian.Uint32(rest) != 0 {
				return true
			}
			unfinished = false
		case st.typ == wire.Describe && st.wants == 'P' && !bound:
			return true
		}
	}
	return unfinished
}

// usesStartTime reports whether the gathered batch may ask when its transaction began, which must
// have one answer throughout.
func (s *session) usesStartTime(class *route.Class) bool {
	if class.Timed {
		return true
	}
	for i := range s.cycle.steps {
		switch st := &s.cycle.steps[i]; {
		case st.typ == wire.Query && route.Timely(s.bodyOf(st)):
			return true
		case st.typ == wire.Bind && st.stmt != nil && (route.Timely(st.stmt.body) || bindsStartTime(s.bodyOf(st))):
			return true
		}
	}
	return false
}

// bindsStartTime reports whether a Bind message has a parameter such as 'now'.
func bindsStartTime(bind []byte) bool {
	_, rest, _ := wire.CString(bind)
	_, rest, _ = wire.CString(rest)
	if len(rest) < 2 {
		return false // the server refuses a malformed message
	}
	const longest = 200 // a longer value is no date, and text is full of such words
	rest = rest[min(len(rest), 2+2*int(binary.BigEndian.Uint16(rest))):]
	if len(rest) < 2 {
		return false
	}
	count, rest := binary.BigEndian.Uint16(rest), rest[2:]
	for ; count > 0 && len(rest) >= 4; count-- {
		size := min(max(0, int(int32(binary.BigEndian.Uint32(rest)))), len(rest)-4)
		if size <= longest && route.TimelyValue(rest[4:4+size]) {
			return true
		}
		rest = rest[4+size:]
	}
	return false
}
