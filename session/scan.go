package session

import (
	"bytes"
	"encoding/binary"
	"errors"
	"slices"
	"strconv"
	"strings"

	"github.com/lsnproxy/lsnproxy/backend"
	"github.com/lsnproxy/lsnproxy/internal/sqlstate"
	"github.com/lsnproxy/lsnproxy/route"
	"github.com/lsnproxy/lsnproxy/topology"
	"github.com/lsnproxy/lsnproxy/wire"
)

// scan deals with the messages in the server's buffer: headers are read across
// the whole of it, and what may pass is passed as one run. A message that is
// still incomplete waits for the rest, unless it needs not be whole.
func (s *session) scan() error {
	in, c := &s.conn.In, &s.cycle
	for {
		data := in.Bytes()[s.out.scanned:]
		if c.skip > 0 {
			n := min(c.skip, len(data))
			s.out.pass(s.conn, s.out.scanned, s.out.scanned+n)
			s.out.scanned += n
			c.skip -= n
			if c.skip > 0 {
				return nil
			}
			continue
		}
		typ, size, ok, err := wire.Header(data)
		if err != nil {
			return &lostError{cause: err}
		}
		if !ok {
			return nil
		}
		if c.due() == nil && !unasked(typ) && !(typ == wire.ReadyForQuery && c.input == inputSkip) {
			return &lostError{cause: errors.New("a message of type " + strconv.Quote(string(typ)) + " that answers nothing")}
		}
		if size > len(data) {
			if s.swallowing() || !passesInParts(typ) && (size <= maxText || len(data) < longHead) {
				return nil
			}
			c.keptBack = false
			if !passesInParts(typ) { // an error or notice of megabytes: its beginning tells enough
				lo := s.out.scanned
				s.out.scanned += len(data)
				c.skip = size - len(data)
				if err := s.hear(typ, data, lo); err != nil {
					return err
				}
				continue
			}
			c.skip = size
			continue
		}
		lo := s.out.scanned
		s.out.scanned += size
		if err := s.hear(typ, data[:size], lo); err != nil {
			return err
		}
	}
}

// passesInParts reports whether a message is never looked into.
func passesInParts(typ byte) bool { return typ == wire.DataRow || typ == wire.CopyData }

// swallowing reports whether the server's next message answers one of ours, or is
// replaced by one of ours.
func (s *session) swallowing() bool {
	st := s.cycle.due()
	return st != nil && (st.act == swallow || st.purpose == purposeExplain)
}

// hear deals with one whole message from the server, which lies at lo.
func (s *session) hear(typ byte, msg []byte, lo int) error {
	c := &s.cycle
	st := c.due()
	pass := st == nil || st.act != swallow
	answered := false
	switch typ {
	case wire.DataRow, wire.CopyData:
		if st != nil && st.purpose == purposeExplain {
			return nil
		}
		c.keptBack = c.keptBack && !pass
		switch {
		case pass:
		case st.purpose == purposeReadSettings:
			c.settings = firstColumn(msg)
		default:
			c.value = firstColumn(msg)
		}
	case wire.ErrorResponse:
		return s.hearError(msg, lo)
	case wire.ReadyForQuery:
		return s.hearReady(msg, lo)
	case wire.ParseComplete, wire.BindComplete, wire.CloseComplete:
		answered = true
	case wire.PortalSuspended:
		answered = true
		if st != nil {
			st.suspended = true
		}
	case wire.ParameterDescription:
		if !pass {
			c.params = string(msg)
		}
	case wire.RowDescription, wire.NoData:
		answered = st != nil && st.typ == wire.Describe
		if answered && !pass {
			s.described(st, msg)
		}
	case wire.CommandComplete, wire.EmptyQueryResponse:
		answered = st != nil && st.typ == wire.Execute
		c.completed = c.completed || pass
		if pass && c.commits && typ == wire.CommandComplete {
			s.noteCommandTag(msg)
		}
		if st != nil && st.purpose == purposeEndSyncSettings {
			c.keptBack = c.keptBack && c.repeatable
		}
		if st != nil && st.purpose == purposeExplain {
			s.explain()
		}
	case wire.FunctionCallResponse:
		if !pass {
			return s.hearProbe(msg)
		}
	case wire.CopyInResponse:
		if !pass {
			return &lostError{cause: errors.New("copy-in mode that nobody asked for")}
		}
		s.beginCopy(st)
	case wire.ParameterStatus:
		name, value := parameter(msg)
		if name == "in_hot_standby" || c.inside && value == s.settings.Of(strings.ToLower(name)) { // which node serves is our business, and we have set what the client knows
			return nil
		}
		if !pass && !c.telling { // we have set what the client knows
			break
		}
		if len(s.params) >= maxParameters {
			return &lostError{cause: errors.New("the server reports more parameters than there are")}
		}
		pass = !s.delaysParam(name, pass)
		s.noteParameter(name, value)
	case wire.NoticeResponse:
		switch prepares := st != nil && st.typ == wire.Parse && st.stmt != nil; {
		case pass && prepares: // others have to be told, too
			s.db.statements.unshare(st.stmt)
		case !pass: // what the client is not to hear is about what nobody has asked for, or was said when it was first prepared
			pass = !st.syncsSettings() && st.purpose != purposeReadSettings && !prepares
		}
	case wire.NotificationResponse:
		pass = true
		s.recordNotification()
	case wire.CopyBothResponse, wire.Authentication, wire.BackendKeyData, wire.NegotiateProtocolVersion:
		return &lostError{cause: errors.New("unexpected message of type " + string(typ))}
	}
	if pass {
		s.out.pass(s.conn, lo, lo+len(msg))
	}
	if answered {
		s.advance()
	}
	return nil
}

// unasked reports whether a server may say such a message at any time
// ("Asynchronous Operations" in the manual), or to end the session.
func unasked(typ byte) bool {
	switch typ {
	case wire.NoticeResponse, wire.ParameterStatus, wire.NotificationResponse, wire.ErrorResponse:
		return true
	}
	return false
}

// maxParameters is more than a server reports (GUC_REPORT in utils/misc/guc.c): a
// dozen, and those of extensions.
const maxParameters = 200

func parameter(msg []byte) (name, value string) {
	n, rest, _ := wire.CString(wire.Body(msg))
	v, _, _ := wire.CString(rest)
	return string(n), string(v)
}

// advance takes the step that has been answered off the queue.
func (s *session) advance() {
	st := s.cycle.due()
	if st == nil {
		return
	}
	s.cycle.head++
	if st.fills {
		s.conn.Statements.Unnamed = st.slot
	}
	switch {
	case st.act == swallow || st.form == formMalformed || st.form == formDuplicateName:
	case st.typ == wire.Parse:
		s.parsed(st)
		s.prove(st.stmt)
	case st.typ == wire.Close && st.wants == 'S': // under its own name
		s.forget(st.name)
	}
	s.answerLocally()
}

// parsed makes the session know a statement that has been prepared.
func (s *session) parsed(st *step) {
	if st.done { // at the first try
		return
	}
	st.done = true
	if st.form == formLongParse {
		s.forget(st.name)
		s.longName = s.longName || st.name == ""
		return
	}
	if s.learn(st.name, st.stmt); st.name != "" {
		s.recordParse(st.name, s.cycle.parsedAt)
	}
}

// answerLocally answers the steps that no server was asked about, as far as their
// turn has come.
func (s *session) answerLocally() {
	for st := s.cycle.due(); st != nil && st.act == answer; st = s.cycle.due() {
		s.cycle.head++
		typ := byte(wire.ParseComplete)
		switch {
		case st.typ == wire.Describe:
			params := *st.stmt.params.Load()
			s.out.put(s.conn, func(b []byte) []byte { return append(b, params...) })
			typ = wire.NoData
		case st.typ == wire.Close:
			typ = wire.CloseComplete
			if !st.done {
				s.forget(st.name)
			}
			st.done = true
		default:
			s.parsed(st)
		}
		s.out.put(s.conn, func(b []byte) []byte { return wire.AppendEmpty(b, typ) })
	}
}

// hearReady ends a Query, a Sync or a FunctionCall.
func (s *session) hearReady(msg []byte, lo int) error {
	c := &s.cycle
	st := c.due()
	if st == nil && c.input == inputSkip { // a Sync that came among the data of a copy that had failed already
		c.steps = append(c.steps, step{typ: wire.Sync})
		c.open = false
		st = c.due()
	}
	if st == nil || len(msg) != wire.HeaderLen+1 {
		return &lostError{cause: errors.New("unexpected ReadyForQuery")}
	}
	switch st.typ {
	case wire.Query, wire.Sync, wire.FunctionCall:
	default:
		return &lostError{cause: errors.New("ReadyForQuery before the end of a batch")}
	}
	c.head++
	c.input, c.inside = inputNormal, false
	if st.fills && !st.unfit {
		s.conn.Statements.Unnamed = st.slot
	}
	if st.act == swallow {
		c.askedReady = wire.Body(msg)[0]
		if st.syncsSettings() && c.askedReady == wire.Idle {
			c.keptBack = c.repeatable
		}
		s.answerLocally()
		return nil
	}
	if st.typ == wire.Query && !(st.unfit && st.form == formMaybeUnreadable) {
		s.unnamed, s.longName = nil, false // a Query ends the unnamed statement (exec_simple_query in tcop/postgres.c)
	}
	c.ready = wire.Body(msg)[0]
	if c.inReadOnlyBlock {
		c.ready = wire.Idle // after our COMMIT
	}
	if s.canForwardReady() {
		s.out.pass(s.conn, lo, lo+len(msg))
		c.passed = true
	}
	return nil
}

// canForwardReady reports whether the server's ReadyForQuery can go to the client at once, because
// the proxy has nothing to query, check or send before it.
func (s *session) canForwardReady() bool {
	c := &s.cycle
	switch {
	case !c.answered(), s.optimistic, s.late.any(), s.memory.Owed(), c.class.Signals:
		return false
	case c.ready == wire.InTx && c.class.Reset != route.ResetNone:
		return false
	case c.ready != wire.Idle && c.commit != noCommit:
		return false
	case c.ready == wire.Idle && (c.commits && s.asksAtOnce() || s.maySetSettings()):
		return false
	}
	return !s.inBlock()
}

// hearError deals with an ErrorResponse: what follows in the batch will not be
// carried out.
func (s *session) hearError(msg []byte, lo int) error {
	c := &s.cycle
	if severity := wire.Field(msg, 'V'); bytes.Equal(severity, []byte("FATAL")) || bytes.Equal(severity, []byte("PANIC")) {
		if string(wire.Field(msg, 'C')) == sqlstate.ProtocolViolation { // the client's own messages are to blame
			s.out.pass(s.conn, lo, lo+len(msg))
			c.keptBack = false
			if err := s.flush(); err != nil {
				return err
			}
			return errEnd
		}
		c.fatal = &wire.Error{
			Code: string(wire.Field(msg, 'C')), Message: string(wire.Field(msg, 'M')),
			Detail: string(wire.Field(msg, 'D')), Hint: string(wire.Field(msg, 'H')),
		}
		return &lostError{cause: c.fatal, ends: s.ordered(c.fatal)} // nothing but the end follows; how the client is told depends on what was under way
	}
	st := c.due()
	if st == nil {
		return &lostError{cause: errors.New("unexpected ErrorResponse")}
	}
	if st.purpose == purposeSetApplicationName { // it was cancelled, say
		c.poisoned = true
		return nil
	}
	if st.syncsSettings() {
		refusal := &wire.Error{
			Code: string(wire.Field(msg, 'C')), Message: string(wire.Field(msg, 'M')),
			Detail: string(wire.Field(msg, 'D')), Hint: string(wire.Field(msg, 'H')),
		}
		if !s.onLeader {
			s.srv.lacks(s.conn, refusal)
		}
		return &misfitError{refusal}
	}
	s.unalign()
	st.unfit = st.form == formMalformed || unfit(string(wire.Field(msg, 'C')))
	switch {
	case !st.fills:
	case st.unfit: // or what was run has failed like that
		s.conn.Statements.Unnamed = backend.Unknown
	case st.typ == wire.Parse: // it ends the one before it before it can fail (exec_parse_message)
		s.conn.Statements.Unnamed = 0
	}
	broken := c.input == inputCopy && c.broken != 0
	if c.input == inputCopy {
		c.input = inputNormal
	}
	simple := st.typ == wire.Query || st.typ == wire.FunctionCall
	if simple && st.act == swallow {
		return nil // a prelude or probe that failed: its ReadyForQuery follows
	}
	if c.ours {
		c.refused = append([]byte(nil), msg...)
		s.skipToSync()
		return nil
	}
	if st.purpose == purposeInternalQuery { // behind a statement that has failed
		s.skipToSync()
		return nil
	}
	known := st.stmt
	if st.typ == wire.Parse && st.act != swallow && st.form != formMalformed && known.unnamed && !(st.unfit && !s.legibleParse(known.body)) {
		s.unnamed, s.longName = nil, false
	}
	if !simple {
		s.skipToSync()
	}
	if c.keptBack && s.isRefusal(string(wire.Field(msg, 'C'))) {
		c.refusal = string(wire.Field(msg, 'C'))
		s.serializable = s.serializable || string(wire.Field(msg, 'R')) == "GetSerializableTransactionSnapshot"
		return nil
	}
	c.failed = true
	if broken && string(wire.Field(msg, 'C')) == sqlstate.ProtocolViolation {
		s.out.put(s.conn, func(b []byte) []byte { return append(b, brokenBy(c.broken, msg)...) })
		return nil
	}
	if st.refused != nil && (known != nil || string(wire.Field(msg, 'C')) == sqlstate.InvalidStatementName) {
		if known != nil {
			s.db.statements.unshare(known)
		}
		s.out.put(s.conn, func(b []byte) []byte { return append(b, st.refused...) })
		return nil
	}
	if misexplained(msg) {
		s.out.put(s.conn, func(b []byte) []byte { return append(b, wire.AddField(msg, 'H', explainHint)...) })
		return nil
	}
	if known != nil && known.shared && staleplan(msg) {
		s.db.statements.unshare(known)
	}
	if known != nil && !known.unnamed && s.conn.Statements.Own == nil && string(wire.Field(msg, 'C')) == sqlstate.InvalidStatementName {
		c.poisoned = true // somebody has deallocated what others rely on
	}
	if known != nil && !known.unnamed && c.skip == 0 && bytes.Contains(wire.Field(msg, 'M'), []byte(known.name)) {
		msg = wire.ReplaceField(msg, 'M', func(m string) string { return strings.ReplaceAll(m, known.name, st.name) })
		s.out.put(s.conn, func(b []byte) []byte { return append(b, msg...) })
		return nil
	}
	s.out.pass(s.conn, lo, lo+len(msg))
	return nil
}

// staleplan reports whether an error says that a statement has to be prepared
// anew (RevalidateCachedQuery in utils/cache/plancache.c).
func staleplan(msg []byte) bool {
	return string(wire.Field(msg, 'C')) == sqlstate.FeatureNotSupported && string(wire.Field(msg, 'R')) == "RevalidateCachedQuery"
}

// skipToSync drops the steps that the server skips after an error.
func (s *session) skipToSync() {
	c := &s.cycle
	for i := c.head; i < len(c.steps); i++ {
		if c.steps[i].typ == wire.Sync {
			s.abandon(i)
			return
		}
	}
	s.abandon(len(c.steps))
	s.in.Consume(c.batch) // what the client says next is behind it
	c.batch = 0
	c.input, c.open, c.keptBack = inputSkip, true, false
}

// hearProbe takes the value of a function that was called for the proxy itself.
func (s *session) hearProbe(msg []byte) error {
	value, err := wire.FunctionResult(msg)
	if err != nil {
		return &lostError{cause: err}
	}
	if snapshot, ok := topology.ParseSnapshot(value); ok {
		s.cycle.snapshot = snapshot
	} else {
		s.cycle.value = append([]byte(nil), value...)
	}
	return nil
}

// refusals are the SQLSTATEs with which a follower may refuse what a leader would
// take: read-only transaction, features a standby lacks, functions that need a leader,
// XIDs or OIDs that cannot be assigned, a conflict with recovery, which can be a
// deadlock with it (CheckRecoveryConflictDeadlock in storage/ipc/standby.c).
var refusals = [...]string{
	sqlstate.ReadOnlyTransaction, sqlstate.FeatureNotSupported, sqlstate.ObjectNotInPrerequisiteState,
	sqlstate.InternalError, sqlstate.SerializationFailure, sqlstate.DeadlockDetected,
}

// isRefusal reports whether an error may come from where a read ran, and not from the read itself.
func (s *session) isRefusal(code string) bool {
	if s.cycle.inReadOnlyBlock {
		return code == sqlstate.ReadOnlyTransaction
	}
	return !s.onLeader && !s.readOnly && slices.Contains(refusals[:], code)
}

// firstColumn copies the first column out of a whole DataRow.
func firstColumn(msg []byte) []byte {
	b := wire.Body(msg)
	if len(b) < 6 {
		return nil
	}
	n := int32(binary.BigEndian.Uint32(b[2:]))
	if n < 0 || int(n) > len(b)-6 {
		return nil
	}
	return append([]byte(nil), b[6:6+n]...)
}
