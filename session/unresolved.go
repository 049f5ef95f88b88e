package session

import (
	"time"

	"github.com/lsnproxy/lsnproxy/reactor"
	"github.com/lsnproxy/lsnproxy/route"
	"github.com/lsnproxy/lsnproxy/wire"
)

// A statement is run at once, whether or not it is known what its names stand for:
// a definition may have changed a moment ago, or was made past the proxy. What it
// leaves in the session decides whether the session keeps its connection, and the
// server cannot tell all of that: not which custom settings a function has made, nor
// what one in C keeps. So the session keeps the connection until the catalog that
// is being loaded can tell, and asks the server nothing until then.
//
// If that connection is lost, what the catalog tells decides whether the session may go on
// (resolveLost).

// unresolved are the statements of which it is not known what they have left behind.
type unresolved struct {
	texts     map[string]reading
	size      int
	overflow  route.Class // of the texts that did not fit, as far as their words tell
	discarded bool        // DISCARD ALL was the last of them
	load      uint64      // the load of the catalog that tells
	more      bool        // there are some of the present transaction: what it has defined is looked up after it
	until     time.Time   // then what the server can be asked has to do
	timer     *time.Timer // wakes the session then
}

// reading is what was known of a statement when it was run.
type reading struct {
	conforming bool // how its strings were read
	schema     bool // that it changes definitions
	defaults   bool // that it changes what sessions begin with
}

// resolveLimit is how long a session keeps its connection at most because of
// definitions that cannot be looked up.
const resolveLimit = 5 * time.Second

// tellable reports whether a catalog that is still to come may tell what a statement
// leaves behind.
func (s *session) tellable(c *route.Class) bool {
	d := s.db
	switch {
	case s.redefined: // it comes after the transaction
		return true
	case d.Catalog() == nil, !c.Unknown(): // or relations are being looked up
		return c.Unknown() || d.Native() || s.defined > d.Known().Load
	}
	load, wanted := d.AskFunction()
	s.cycle.resolvedBy = max(s.cycle.resolvedBy, load)
	return wanted
}

// leavesUnresolved reports whether something in the batch is left for a catalog to tell. On a
// follower no session keeps its connection.
func (s *session) leavesUnresolved() bool { return len(s.cycle.unresolved) > 0 && s.onLeader }

// asked are the settings of a list that the server is to be asked for now.
func (s *session) asked(sets string) string {
	if s.leavesUnresolved() {
		return route.Without(sets, route.AnySetting)
	}
	return sets
}

// keepUnresolved takes over what is unresolved of a batch that has been run.
func (s *session) keepUnresolved() {
	c := &s.cycle
	failed := c.nothing() && !c.class.Multi && s.status == wire.Idle
	if c.binds && !(failed && !(c.class.Nextval && s.user.currval.Load())) { // what nextval leaves stays
		if s.unresolved == nil {
			s.unresolved = &unresolved{texts: make(map[string]reading)}
		}
		for text, known := range c.unresolved {
			if !s.unresolved.add(text, known) {
				s.noteOverflow(text)
			}
		}
		s.unresolved.load, s.unresolved.more = max(s.unresolved.load, c.resolvedBy), s.unresolved.more || len(c.unresolved) > 0
	}
	d := s.unresolved
	if d == nil || !d.more || s.status != wire.Idle {
		return
	}
	d.load, d.more = max(d.load, s.db.Await(s)), false
	if d.timer == nil {
		d.until, d.timer = time.Now().Add(resolveLimit), time.AfterFunc(resolveLimit, s.Rouse)
	}
	s.repin(s.pinned | route.PinDefinition)
}

// add keeps a text, and reports whether there was room for it.
func (d *unresolved) add(text string, known reading) bool {
	d.discarded = false
	if _, ok := d.texts[text]; ok {
		return true
	}
	if d.size+len(text) > maxText {
		return false
	}
	d.texts[text] = known
	d.size += len(text)
	return true
}

// noteOverflow treats a statement that cannot be kept like a long Query (long_query.go).
func (s *session) noteOverflow(text string) {
	words := route.NewLongText(s.db.Known().Catalog)
	words.Add([]byte(text))
	s.unresolved.overflow = route.Join(s.unresolved.overflow, words.Class())
	s.conn.Unfit = true
}

// Rouse runs the session though nobody has said anything. Any goroutine may call it.
func (s *session) Rouse() {
	s.post(func() {
		if s.unresolvedLost != nil && s.task != nil {
			s.waker().Wake()
		} else {
			s.loop.Start(s)
		}
	})
}

// dropUnresolved forgets them: the connection is gone, or what it held.
func (s *session) dropUnresolved() {
	if s.unresolved != nil {
		s.db.Forget(s)
		if s.unresolved.timer != nil {
			s.unresolved.timer.Stop()
		}
		s.unresolved = nil
		s.repin(s.pinned &^ route.PinDefinition)
	}
}

// resolve finds out, if that can be done by now, what the unresolved statements have
// left behind: by the catalog, and by asking the server for the rest. The
// connection goes home if nothing is left.
func (s *session) resolve() error {
	d, known := s.unresolved, s.db.Known()
	if known.Load < d.load && time.Now().Before(d.until) {
		return nil
	}
	class := s.tell(d, known.Catalog)
	if class.Unseen != "" && time.Now().Before(d.until) {
		d.load = known.Load + 1
		s.db.AskRelations(class)
		return s.resolve()
	}
	s.dropUnresolved()
	if d.discarded && class.Pin != route.PinNone {
		s.destroy()
		s.repin(route.PinNone)
		return nil
	}
	s.repin(s.pinned | class.Pin)
	if class.Schema {
		s.defined = s.db.Stale()
	}
	s.recheckPins = true
	err := s.askAfterBatch(func() error {
		s.cycle.ready = wire.Idle
		s.touched = route.Union(class.Sets, route.AnySetting)
		return s.learnSettings()
	})
	switch {
	case err != nil:
		return err
	case s.conn != nil:
		return s.letGo()
	case d.leaves(class):
		return errStateLost
	}
	return nil
}

// tell is the class of all unresolved statements, by what is known now.
func (s *session) tell(d *unresolved, known *route.Catalog) *route.Class {
	var all batch
	read := 0
	for text, was := range d.texts {
		if read += len(text); read > BufferSize { // let others on
			s.task.Yield()
			read = 0
		}
		c := route.Classify([]byte(text), was.conforming, known)
		c.Schema, c.Defaults = c.Schema && !was.schema, c.Defaults && !was.defaults
		all.merge(c)
	}
	all.class.Pin |= d.overflow.Pin
	all.class.Sets = route.Union(all.class.Sets, d.overflow.Sets)
	all.class.Nextval = all.class.Nextval || d.overflow.Unknown()
	if all.class.Nextval && s.user.currval.Load() {
		all.class.Pin |= route.PinSequence
	}
	if d.discarded {
		all.class.Pin &= route.PinLibrary | route.PinBackend | route.PinUnread
	}
	return &all.class
}

// dropLost gives up a connection that is gone and reports whether something of the session's
// has gone with it. If it is not known yet what it held, that is found out before the
// client is served again.
func (s *session) dropLost() (held bool) {
	pinned, unresolved := s.pinned, s.unresolved
	s.destroy()
	if pinned == route.PinDefinition {
		s.unresolvedLost = unresolved
		return false
	}
	return pinned != route.PinNone
}

// resolveLost ends the session if unresolved statements have left something on a connection that
// was lost.
func (s *session) resolveLost() error {
	d := s.unresolvedLost
	s.db.Await(s)
	defer s.db.Forget(s)
	var class *route.Class
	for class == nil || class.Unseen != "" {
		known, over := s.db.Known(), !time.Now().Before(d.until)
		if known.Load < d.load && !over {
			if s.task.Wait(d.until)&reactor.Closed != 0 {
				return errClosed
			}
			continue
		}
		if class = s.tell(d, known.Catalog); over {
			break
		}
		d.load = known.Load + 1
		s.db.AskRelations(class)
	}
	s.unresolvedLost = nil
	if d.leaves(class) {
		return errStateLost
	}
	return nil
}

// leaves reports whether statements of this class have left anything behind.
func (d *unresolved) leaves(class *route.Class) bool {
	return class.Pin != route.PinNone || class.Sets != "" && !d.discarded
}

// errStateLost ends a session whose state went with its connection.
var errStateLost = func() *wire.Error {
	told := lostText(nil, nil)
	told.Severity = "FATAL"
	return told
}()
