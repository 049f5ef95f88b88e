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
// (resolveAfterConnLoss).

// unresolvedStatements are the statements of which it is not known what they have left behind.
type unresolvedStatements struct {
	texts               map[string]unresolvedInfo
	size                int
	overflow            route.Class // of the texts that did not fit, as far as their words tell
	endedWithDiscardAll bool        // DISCARD ALL was the last of them
	catalogLoad         uint64      // the load of the catalog that tells
	addedInTxn          bool        // there are some of the present transaction: what it has defined is looked up after it
	deadline            time.Time   // then what the server can be asked has to do
	timer               *time.Timer // wakes the session then
}

// unresolvedInfo is what was known of a statement when it was run.
type unresolvedInfo struct {
	standardStrings bool // how its strings were read
	changesSchema   bool // that it changes definitions
	changesDefaults bool // that it changes what sessions begin with
}

// resolveTimeout is how long a session keeps its connection at most because of
// definitions that cannot be looked up.
const resolveTimeout = 5 * time.Second

// nextCatalogMayResolve reports whether a catalog that is still to come may tell what a statement
// leaves behind.
func (s *session) nextCatalogMayResolve(c *route.Class) bool {
	d := s.db
	switch {
	case s.ranDDL: // it comes after the transaction
		return true
	case d.Catalog() == nil, !c.Unknown(): // or relations are being looked up
		return c.Unknown() || d.HasNativeFunctions() || s.ddlCatalogLoad > d.LastLoad().Load
	}
	load, wanted := d.ReloadForFunction()
	s.cycle.resolvingLoad = max(s.cycle.resolvingLoad, load)
	return wanted
}

// batchHasUnresolved reports whether something in the batch is left for a catalog to tell. On a
// follower no session keeps its connection.
func (s *session) batchHasUnresolved() bool { return len(s.cycle.unresolved) > 0 && s.onLeader }

// settingsToQueryNow are the settings of a list that the server is to be asked for now.
func (s *session) settingsToQueryNow(sets string) string {
	if s.batchHasUnresolved() {
		return route.Without(sets, route.AnySetting)
	}
	return sets
}

// saveUnresolved takes over what is unresolved of a batch that has been run.
func (s *session) saveUnresolved() {
	c := &s.cycle
	failed := c.failedWithoutEffect() && !c.class.Multi && s.txnStatus == wire.Idle
	if c.hasBind && !(failed && !(c.class.Nextval && s.user.usesCurrval.Load())) { // what nextval leaves stays
		if s.unresolved == nil {
			s.unresolved = &unresolvedStatements{texts: make(map[string]unresolvedInfo)}
		}
		for text, known := range c.unresolved {
			if !s.unresolved.add(text, known) {
				s.recordUnresolvedOverflow(text)
			}
		}
		s.unresolved.catalogLoad, s.unresolved.addedInTxn = max(s.unresolved.catalogLoad, c.resolvingLoad), s.unresolved.addedInTxn || len(c.unresolved) > 0
	}
	u := s.unresolved
	if u == nil || !u.addedInTxn || s.txnStatus != wire.Idle {
		return
	}
	u.catalogLoad, u.addedInTxn = max(u.catalogLoad, s.db.AddWaiter(s)), false
	if u.timer == nil {
		u.deadline, u.timer = time.Now().Add(resolveTimeout), time.AfterFunc(resolveTimeout, s.NotifyLoadDone)
	}
	s.setPins(s.pins | route.PinDefinition)
}

// add keeps a text, and reports whether there was room for it.
func (u *unresolvedStatements) add(text string, known unresolvedInfo) bool {
	u.endedWithDiscardAll = false
	if _, ok := u.texts[text]; ok {
		return true
	}
	if u.size+len(text) > maxQueryLen {
		return false
	}
	u.texts[text] = known
	u.size += len(text)
	return true
}

// recordUnresolvedOverflow treats a statement that cannot be kept like a long Query (long_query.go).
func (s *session) recordUnresolvedOverflow(text string) {
	words := route.NewLongText(s.db.LastLoad().Catalog)
	words.Add([]byte(text))
	s.unresolved.overflow = route.Join(s.unresolved.overflow, words.Class())
	s.serverConn.Unfit = true
}

// NotifyLoadDone runs the session though nobody has said anything. Any goroutine may call it.
func (s *session) NotifyLoadDone() {
	s.postToLoop(func() {
		if s.unresolvedOnLostConn != nil && s.task != nil {
			s.waker().Wake()
		} else {
			s.loop.Start(s)
		}
	})
}

// clearUnresolved forgets them: the connection is gone, or what it held.
func (s *session) clearUnresolved() {
	if s.unresolved != nil {
		s.db.RemoveWaiter(s)
		if s.unresolved.timer != nil {
			s.unresolved.timer.Stop()
		}
		s.unresolved = nil
		s.setPins(s.pins &^ route.PinDefinition)
	}
}

// resolveStatements finds out, if that can be done by now, what the unresolved statements have
// left behind: by the catalog, and by asking the server for the rest. The
// connection goes home if nothing is left.
func (s *session) resolveStatements() error {
	u, known := s.unresolved, s.db.LastLoad()
	if known.Load < u.catalogLoad && time.Now().Before(u.deadline) {
		return nil
	}
	class := s.classifyUnresolved(u, known.Catalog)
	if class.Unseen != "" && time.Now().Before(u.deadline) {
		u.catalogLoad = known.Load + 1
		s.db.LoadRelations(class)
		return s.resolveStatements()
	}
	s.clearUnresolved()
	if u.endedWithDiscardAll && class.Pin != route.PinNone {
		s.discardConn()
		s.setPins(route.PinNone)
		return nil
	}
	s.setPins(s.pins | class.Pin)
	if class.Schema {
		s.ddlCatalogLoad = s.db.Invalidate()
	}
	s.recheckPins = true
	err := s.queryAfterBatch(func() error {
		s.cycle.readyStatus = wire.Idle
		s.dirtySettings = route.Union(class.Sets, route.AnySetting)
		return s.refreshSettings()
	})
	switch {
	case err != nil:
		return err
	case s.serverConn != nil:
		return s.releaseIfUnpinned()
	case u.leftSessionState(class):
		return errSessionStateLost
	}
	return nil
}

// classifyUnresolved is the class of all unresolved statements, by what is known now.
func (s *session) classifyUnresolved(u *unresolvedStatements, known *route.Catalog) *route.Class {
	var all batch
	read := 0
	for text, info := range u.texts {
		if read += len(text); read > BufferSize { // let others on
			s.task.Yield()
			read = 0
		}
		c := route.Classify([]byte(text), info.standardStrings, known)
		c.Schema, c.Defaults = c.Schema && !info.changesSchema, c.Defaults && !info.changesDefaults
		all.mergeClass(c)
	}
	all.class.Pin |= u.overflow.Pin
	all.class.Sets = route.Union(all.class.Sets, u.overflow.Sets)
	all.class.Nextval = all.class.Nextval || u.overflow.Unknown()
	if all.class.Nextval && s.user.usesCurrval.Load() {
		all.class.Pin |= route.PinSequence
	}
	if u.endedWithDiscardAll {
		all.class.Pin &= route.PinLibrary | route.PinBackend | route.PinUnread
	}
	return &all.class
}

// discardLostConn gives up a connection that is gone and reports whether something of the session's
// has gone with it. If it is not known yet what it held, that is found out before the
// client is served again.
func (s *session) discardLostConn() (hadState bool) {
	pinned, unresolved := s.pins, s.unresolved
	s.discardConn()
	if pinned == route.PinDefinition {
		s.unresolvedOnLostConn = unresolved
		return false
	}
	return pinned != route.PinNone
}

// resolveAfterConnLoss ends the session if unresolved statements have left something on a connection that
// was lost.
func (s *session) resolveAfterConnLoss() error {
	u := s.unresolvedOnLostConn
	s.db.AddWaiter(s)
	defer s.db.RemoveWaiter(s)
	var class *route.Class
	for class == nil || class.Unseen != "" {
		known, expired := s.db.LastLoad(), !time.Now().Before(u.deadline)
		if known.Load < u.catalogLoad && !expired {
			if s.task.Wait(u.deadline)&reactor.Closed != 0 {
				return errProxyShuttingDown
			}
			continue
		}
		if class = s.classifyUnresolved(u, known.Catalog); expired {
			break
		}
		u.catalogLoad = known.Load + 1
		s.db.LoadRelations(class)
	}
	s.unresolvedOnLostConn = nil
	if u.leftSessionState(class) {
		return errSessionStateLost
	}
	return nil
}

// leftSessionState reports whether statements of this class have left anything behind.
func (u *unresolvedStatements) leftSessionState(class *route.Class) bool {
	return class.Pin != route.PinNone || class.Sets != "" && !u.endedWithDiscardAll
}

// errSessionStateLost ends a session whose state went with its connection.
var errSessionStateLost = func() *wire.Error {
	told := connLossError(nil, nil)
	told.Severity = "FATAL"
	return told
}()
