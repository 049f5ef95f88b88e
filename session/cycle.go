package session

import (
	"bytes"
	"strconv"

	"github.com/lsnproxy/lsnproxy/backend"
	"github.com/lsnproxy/lsnproxy/route"
	"github.com/lsnproxy/lsnproxy/topology"
	"github.com/lsnproxy/lsnproxy/wire"
)

// cycle is one exchange with a server: from a batch's first message to the
// ReadyForQuery that answers its last. The struct is kept for the next one.
type cycle struct {
	steps []step
	head  int // first step whose answer is due
	sent  int // first step not translated yet

	gathered
	answers
	framing
	alignment
	repetition
	outcome
	pursuit

	ours    bool // nothing in it is the client's
	telling bool // what the server reports of settings is passed on, though we have asked
	expose  bool // what comes next names statements in SQL

	// A read of an optimistic transaction runs on the leader inside a READ ONLY block of ours. If it
	// wrote after all, the write would otherwise be committed at once.
	inReadOnlyBlock bool
}

// framing is where the exchange is in the messages of both sides.
type framing struct {
	open            bool // the client's Sync is still to come
	endsWithOurSync bool // the client has stopped at a Flush: we send the Sync
	input           inputMode
	broken          byte // what the client has sent behind a copy instead of its data
	carry           int  // bytes of a client's message still to be carried to the server
	skip            int  // bytes of a server's message still to be passed to the client

	longQuery *route.LongText // of the Query that is being carried
}

// inputMode is how the server treats the client's next messages.
type inputMode uint8

const (
	inputNormal inputMode = iota
	inputCopy             // copy-in mode: the messages are the data of a COPY
	inputSkip             // after an error, the server ignores every message before the next Sync
)

// alignment is how the connection is brought in line with the session.
type alignment struct {
	formerly map[string]string // what was set on it before
	resets   bool              // the connection is reset first
	inside   bool              // that happens in the transaction of the client's statement
}

// repetition is whether the cycle may be run again, and has to be.
type repetition struct {
	keptBack   bool   // nothing has gone to the client: it may
	repeatable bool   // the answer is held for more than what brings the connection in line
	refusal    string // SQLSTATE of a follower's refusal: run again on the leader
}

// outcome is what has become of the cycle so far.
type outcome struct {
	written    bool        // bytes went to the server
	completed  bool        // a statement of the client's was executed to its end
	failed     bool        // an error went to the client
	reported   bool        // the server has reported a parameter to the client
	poisoned   bool        // the connection is not what it is believed to be: destroy it
	ready      byte        // ReadyForQuery's status, once it came
	passed     bool        // ... and it has been passed on already
	askedReady byte        // the status after the last query of ours
	fatal      *wire.Error // the server's last words
	block      blockState
	commit     commitState
}

// nothing reports whether the batch has failed before any of its statements was executed to its
// end: what those leave may outlast the failure.
func (o *outcome) nothing() bool { return o.failed && !o.completed }

// pursuit is how the position of what was written is learnt.
type pursuit struct {
	commits  bool             // once idle, it is needed
	begun    topology.Instant // before what writes was sent
	probing  bool             // it is asked for behind the batch
	foresees bool             // which transactions are over is asked last, and the client needs not wait for that
}

// gathered is what is known of a batch before it is sent. It stays when the batch is run again.
type gathered struct {
	class route.Class // of the batch and all that followed in the cycle
	batch int         // bytes at the front of the client's buffer that are the batch
	binds bool        // a statement is bound, not only prepared
	unrun int         // portals that were bound and not executed
	runs  bool        // and executed

	parsedAt uint64 // the backend.Tick of the last Parse of a named statement

	unresolved map[string]reading // statements of which a catalog to come tells what they leave behind
	resolvedBy uint64             // the load of that catalog, if it is known
}

// answers are what the server has said to questions of ours.
type answers struct {
	value    []byte
	snapshot topology.Snapshot
	settings []byte // of the question about settings
	result   string // the result type, of our Describe
	params   string // and the parameters
	refused  []byte // the error that messages of ours were answered
}

// begin readies the cycle for the next batch.
func (c *cycle) begin() {
	*c = cycle{steps: c.steps[:0]}
}

// stepsAtFirst is room for a usual batch: the messages of the extended protocol and questions
// of ours. stepsAtMost is what is kept for another batch.
const (
	stepsAtFirst = 9 // and so 1 KB, with what the allocator puts in front
	stepsAtMost  = 64
	spareSteps   = 64 // of those that a loop keeps
)

// lendSteps returns room for the steps of a cycle.
func (h *loopSessions) lendSteps() []step {
	last := len(h.steps) - 1
	if last < 0 {
		return make([]step, 0, stepsAtFirst)
	}
	steps := h.steps[last]
	h.steps = h.steps[:last]
	return steps
}

// takeSteps takes it back. Like closeCycle it clears what was used: that points to statements.
func (h *loopSessions) takeSteps(steps []step) {
	if n := cap(steps); n >= stepsAtFirst && n <= stepsAtMost && len(h.steps) < cap(h.steps) {
		clear(steps)
		h.steps = append(h.steps, steps[:0])
	}
}

// thin lets go of memory that an idle session should not hold.
func (c *cycle) thin(h *loopSessions) {
	h.takeSteps(c.steps)
	c.steps, c.unresolved = nil, nil
}

// rewind readies the cycle for the same batch on another connection.
func (c *cycle) rewind() {
	kept := c.steps[:0]
	for _, st := range c.steps {
		if st.act != swallow && st.size > 0 {
			st.act, st.fills, st.suspended = relay, false, false
			kept = append(kept, st)
		}
	}
	*c = cycle{steps: kept, gathered: c.gathered}
}

// due returns the step that the server's next message belongs to, nil if none.
func (c *cycle) due() *step {
	if c.head < len(c.steps) {
		return &c.steps[c.head]
	}
	return nil
}

// answered reports whether nothing is due any more that counts for the client.
func (c *cycle) answered() bool {
	return c.head == len(c.steps) || c.foresees && c.head == len(c.steps)-1
}

// insert appends a step of our own that the client does not hear of.
func (c *cycle) insert(st step) {
	st.act, st.fills = swallow, st.fills || st.typ == wire.Query
	c.steps = append(c.steps, st)
}

// splice translates the gathered steps to the messages that go to conn, which
// it appends to s.up. What of a statement is prepared where is settled here: a
// statement is prepared first unless conn has a copy that the session may use
// (resolution.go). front is queries of our own that go first.
func (s *session) splice(conn *backend.Conn, front []string) {
	c := &s.cycle
	witnessed := s.mayDeallocate() && s.status != wire.Failed && c.input != inputSkip
	if s.prelude == nil && len(front) == 0 && !c.expose && !witnessed && s.passes(conn) {
		first, last := &c.steps[c.sent], &c.steps[len(c.steps)-1]
		s.up = append(s.up, s.in.Bytes()[first.off:last.off+last.size]...)
		c.sent = len(c.steps)
		return
	}
	s.weave(conn, front, witnessed)
}

// passes reports whether the gathered steps may go to conn as they lie in the client's buffer, in
// one piece, and notes what they do to its unnamed slot. So it is as long as they name no statement.
func (s *session) passes(conn *backend.Conn) bool {
	steps := s.cycle.steps[s.cycle.sent:]
	if len(steps) == 0 || conn.Statements.Own != nil {
		return false
	}
	slot, next := s.slot(), steps[0].off
	for i := range steps {
		st := &steps[i]
		if st.off != next || st.form == formMalformed || st.form == formLongParse || st.refused != nil {
			return false
		}
		next += st.size
		switch st.typ {
		case wire.Query:
			st.fills, slot = true, 0 // it ends the unnamed statement (exec_simple_query in tcop/postgres.c)
		case wire.Parse:
			if !st.stmt.unnamed {
				return false
			}
			st.fills, st.slot, slot = true, st.stmt.id, st.stmt.id
		case wire.Bind:
			if st.stmt == nil || st.stmt.id != slot {
				return false
			}
		case wire.Describe, wire.Close:
			if st.wants != 'P' {
				return false
			}
		case wire.Execute, wire.Sync, wire.FunctionCall:
		default:
			return false
		}
	}
	return true
}

// weave is splice for steps that have to be translated, or have something in front.
func (s *session) weave(conn *backend.Conn, front []string, witnessed bool) {
	c := &s.cycle
	var few [8]step
	gathered := append(few[:0], c.steps[c.sent:]...)
	c.steps = c.steps[:c.sent]
	if s.prelude != nil {
		s.sendPrelude(len(gathered) > 0 && gathered[0].typ == wire.Query)
	}
	for _, sql := range front {
		s.ask(sql)
	}
	if c.expose {
		c.expose = false
		s.swapNames(func() {})
	}
	if witnessed {
		s.callWitness(conn)
	}
	for i := range gathered {
		s.translate(conn, gathered[i])
	}
	c.sent = len(c.steps)
}

// slot returns what the connection's unnamed slot will hold when all that was sent has
// been carried out. It is read off the steps that are due, so that what the server skips after an
// error changes nothing.
func (s *session) slot() uint64 {
	c := &s.cycle
	for i := len(c.steps) - 1; i >= c.head; i-- {
		if st := &c.steps[i]; st.fills {
			return st.slot
		}
	}
	return s.conn.Statements.Unnamed
}

// translate sends one of the client's messages on.
func (s *session) translate(conn *backend.Conn, st step) {
	msg := s.in.Bytes()[st.off : st.off+st.size]
	known := &conn.Statements
	switch {
	case st.form == formMalformed:
		s.up = append(s.up, msg...)
	case known.Own != nil:
		s.translateNamed(conn, &st, msg)
	case st.typ == wire.Parse && st.stmt.unnamed:
		s.up = append(s.up, msg...)
		st.fills, st.slot = true, st.stmt.id
	case st.typ == wire.Parse && st.form == formDuplicateName:
		_, body, _ := wire.CString(wire.Body(msg)) // it is analysed before its name is found to be taken (exec_parse_message)
		if s.status == wire.Failed {
			s.takeTwice(&st, body)
			break
		}
		s.prepare(conn, st.stmt, st.name)
		s.up = wire.AppendParse(s.up, st.stmt.name, body)
	case st.typ == wire.Parse:
		s.sendParse(conn, st)
		return
	case st.refused != nil:
		s.refer(&st, msg)
	case st.typ == wire.Bind && st.stmt != nil:
		if c := &s.cycle.class; c.Temporary && c.Multi { // an earlier statement of the batch may have hidden a name
			known.Expire(st.stmt.id)
		}
		s.prepare(conn, st.stmt, st.name)
		if st.stmt.unnamed {
			s.up = append(s.up, msg...)
			break
		}
		portal, rest, _ := wire.CString(wire.Body(msg))
		_, rest, _ = wire.CString(rest)
		s.up = append(wire.AppendBindHead(s.up, portal, st.stmt.name, len(rest)), rest...)
	case st.typ == wire.Describe && st.stmt != nil && s.status == wire.Failed && !s.isPrepared(st.stmt, st.name) && st.stmt.params.Load() != nil:
		st.act = answer // the server would, and cannot prepare it now (exec_describe_statement_message)
	case st.typ == wire.Describe && st.stmt != nil:
		s.prepare(conn, st.stmt, st.name)
		s.up = wire.AppendTarget(s.up, wire.Describe, st.stmt.name)
	case st.typ == wire.Close && st.wants == 'S':
		st.act = answer
	case st.typ == wire.Bind || st.typ == wire.Describe && st.wants == 'S':
		s.closeOthers(conn, []byte(st.name))
		s.up = append(s.up, msg...)
	default:
		s.up = append(s.up, msg...)
	}
	st.fills = st.fills || st.typ == wire.Query // which ends the unnamed statement (exec_simple_query in tcop/postgres.c)
	s.cycle.steps = append(s.cycle.steps, st)
}

// taken is what takes a name in a failed transaction.
var taken = &statement{name: statementPrefix + "taken"}

// takeTwice has the server answer a Parse of a name that is taken in a failed
// transaction: what has taken the name may not be there, and cannot be prepared. If
// the text can, because it ends the transaction, it takes the name itself.
func (s *session) takeTwice(st *step, body []byte) {
	s.tryParse(body)
	s.up = wire.AppendParse(s.up, taken.name, body)
	st.stmt = taken
}

// tryParse has the server parse a statement that will not be run.
func (s *session) tryParse(body []byte) {
	s.up = wire.AppendTarget(s.up, wire.Close, taken.name)
	s.cycle.insert(step{typ: wire.Close, wants: 'S'})
	s.up = wire.AppendParse(s.up, taken.name, body)
	s.cycle.insert(step{typ: wire.Parse})
}

// closeOthers sees to it that a statement which the session does not know is not found
// among those that others have left on conn. What it prepared itself, and was
// too long to be remembered, is on the connection it keeps.
func (s *session) closeOthers(conn *backend.Conn, name []byte) {
	switch {
	case len(name) == 0 && !s.longName && !s.cycle.longComing() && s.slot() != 0:
		s.up = wire.AppendTarget(s.up, wire.Close, "")
		s.cycle.insert(step{typ: wire.Close, wants: 'S', fills: true})
	case conn.Statements.Own == nil && bytes.HasPrefix(name, []byte(statementPrefix)):
		if id, err := strconv.ParseUint(string(name[len(statementPrefix):]), 10, 64); err == nil {
			closing := step{typ: wire.Close, wants: 'S'}
			if conn.Statements.Has(id) {
				conn.Statements.Remove(id)
				closing.stmt = &statement{id: id}
			}
			s.up = wire.AppendTarget(s.up, wire.Close, string(name))
			s.cycle.insert(closing)
		}
	}
}

// longComing reports whether a Parse of the unnamed statement that is too long
// to be remembered is on its way.
func (c *cycle) longComing() bool {
	for _, st := range c.steps[c.head:] {
		if st.form == formLongParse && st.name == "" {
			return true
		}
	}
	return false
}

// prepare makes conn know a statement, which the client calls name, in front of the message that uses it.
func (s *session) prepare(conn *backend.Conn, stmt *statement, name string) {
	switch {
	case stmt.unnamed && s.slot() != stmt.id:
		s.up = wire.AppendParse(s.up, stmt.name, stmt.body)
		s.cycle.insert(step{typ: wire.Parse, stmt: stmt, fills: true, slot: stmt.id})
	case !stmt.unnamed && !s.isPrepared(stmt, name):
		s.sendParse(conn, step{typ: wire.Parse, act: swallow, stmt: stmt})
	}
}

// evict makes room for one more statement on conn.
func (s *session) evict(conn *backend.Conn) {
	id, ok := conn.Statements.Oldest(s.srv.options().Statements - 1)
	if !ok {
		return
	}
	conn.Statements.Remove(id)
	s.up = wire.AppendTarget(s.up, wire.Close, statementName(id))
	s.cycle.insert(step{typ: wire.Close, wants: 'S', stmt: &statement{id: id}})
}

func statementName(id uint64) string { return statementPrefix + itoa(int(id)) }

// undo takes back what a step that was never carried out was going to change.
func (s *session) undo(st *step) {
	if s.conn == nil {
		return
	}
	known := &s.conn.Statements
	switch {
	case st.nameChange == namesExposed:
		known.Own = nil
	case st.nameChange == nameAdded:
		delete(known.Own, st.name)
	case st.nameChange == nameRemoved:
		known.Own[st.name] = struct{}{}
	case st.stmt == nil || st.form == formMalformed || st.stmt.unnamed:
	case st.typ == wire.Parse && st.act != answer && st.form != formDuplicateName:
		known.Remove(st.stmt.id)
		if st.act == swallow {
			delete(known.Own, st.name)
		}
	case st.typ == wire.Close && st.act == swallow:
		known.Add(st.stmt.id)
		known.Expire(st.stmt.id) // when it was prepared is not known any more
	}
}

// closeCycle gives back the references of statements that were not prepared after all.
func (s *session) closeCycle() {
	for i := range s.cycle.steps {
		st := &s.cycle.steps[i]
		s.traffic.step(st)
		if st.typ == wire.Parse && st.form != formMalformed && st.act != swallow && !st.stmt.unnamed && st.form != formDuplicateName && !st.done {
			s.db.statements.drop(st.stmt)
		}
	}
	clear(s.cycle.steps)
	s.cycle.begin()
}

// unlearn forgets the statements of which the client will not hear that they were
// prepared: the answer was kept back and is dropped.
func (s *session) unlearn() {
	for i := range s.cycle.steps {
		if st := &s.cycle.steps[i]; st.typ == wire.Parse && st.done && st.name != "" {
			s.forget(st.name)
		}
	}
}

// abandon undoes all steps that are due, up to the one before end, last first.
func (s *session) abandon(end int) {
	for i := end - 1; i >= s.cycle.head; i-- {
		s.undo(&s.cycle.steps[i])
	}
	s.cycle.head = end
}
