package session

import (
	"time"

	"github.com/lsnproxy/lsnproxy/internal/clientsettings"
	"github.com/lsnproxy/lsnproxy/internal/definitions"
	"github.com/lsnproxy/lsnproxy/internal/sqltext"
	"github.com/lsnproxy/lsnproxy/internal/txn"
	"github.com/lsnproxy/lsnproxy/internal/wait"
	"github.com/lsnproxy/lsnproxy/reactor"
	"github.com/lsnproxy/lsnproxy/route"
	"github.com/lsnproxy/lsnproxy/topology"
	"github.com/lsnproxy/lsnproxy/wire"
)

// A statement runs at once, even if it uses tables or functions that are missing from the proxy's
// catalog: DDL may have run a moment ago, or bypassed the proxy. Such a statement is called
// unresolved. The session state that it creates decides whether the session must keep its
// connection. The server cannot report all such state, for example the custom settings that a
// function created, or the memory of a C function. So the session keeps the connection until the
// catalog is reloaded, and sends no internal queries about that state until then.
//
// If the connection is lost in the meantime, the proxy classifies the statement with the new
// catalog, and ends the session only if state was lost.

// unclassifiedStatements holds statements that have run, but whose effect on the session state cannot
// be determined until the catalog is reloaded.
type unclassifiedStatements struct {
	texts               map[string]unclassifiedStatementInfo
	size                int
	overflow            route.Class // combined classification, from a keyword scan, of the statements that were too large to store
	endedWithDiscardAll bool        // the last statement was DISCARD ALL
	mayCallNextval      bool        // as classified when the statements ran
	discardedSequences  bool        // DISCARD SEQUENCES has followed the last statement
	catalogLoad         uint64      // sequence number of the catalog load that is needed to classify the statements
	// addedInTxn is set if some of the statements ran in the current transaction. A catalog load
	// can see that transaction's DDL only after the transaction ends.
	addedInTxn bool
	deadline   topology.Instant // when to stop waiting for the catalog and query the server
	timer      *time.Timer      // wakes the session at the deadline
}

// unclassifiedStatementInfo records what was known about a statement when it ran, for classifying it again
// after a catalog reload.
type unclassifiedStatementInfo struct {
	reading         sqltext.Reading
	changesSchema   bool // the statement was known to be DDL
	changesDefaults bool // the statement was known to change the defaults of new sessions
}

// resolveTimeout is the longest time that a session keeps its connection while it waits for a
// catalog load, unless it may need that connection for currval.
const resolveTimeout = 5 * time.Second

// catalogReloadMayClassify reports whether a future catalog may show what session state a statement
// creates.
func (s *session) catalogReloadMayClassify(c *route.Class) bool {
	d := s.db
	switch {
	case s.txn.MayHave(txn.DDL): // the catalog is reloaded after the transaction
		return true
	// A catalog load may be in progress, or the statement's relations may be being looked up.
	case d.Catalog() == nil, !c.Unknown():
		// Until then every write seems to call nextval, and that pin would outlast the load.
		return c.Unknown() || s.isPinnedByNextval(c) || d.HasNativeFunctions() || s.ddlCatalogLoad > d.LastLoad().Load
	}
	load, wanted := d.ReloadForUnknownFunction()
	s.cycle.resolvingLoad = max(s.cycle.resolvingLoad, load)
	return wanted
}

// batchHasUnclassifiedStatements reports whether the batch has statements whose effect on the session state is
// unknown until the catalog is reloaded. It is always false on a follower, because a session never
// keeps a follower connection to wait for a catalog.
func (s *session) batchHasUnclassifiedStatements() bool {
	return len(s.cycle.unresolved) > 0 && s.onLeader
}

// settingsToQueryNow returns the subset of the given settings whose values must be queried from the
// server now. If the batch has statements that await a catalog reload, it leaves out the wildcard
// route.AnySetting, so that query is postponed.
func (s *session) settingsToQueryNow(sets string) string {
	if s.batchHasUnclassifiedStatements() {
		return route.Without(sets, route.AnySetting)
	}
	return sets
}

// saveUnclassifiedStatements stores in the session those statements of the finished batch whose effect on the
// session state is not yet known. Outside a transaction it also pins the connection and starts
// waiting for the next catalog.
func (s *session) saveUnclassifiedStatements() {
	c := &s.cycle
	failed := c.failedWithoutEffect() && !c.class.Multi && !s.txn.IsOnServer()
	if c.hasBind && (!failed || s.isPinnedByNextval(&c.class)) { // the effect of nextval survives a failure
		if s.unresolved == nil {
			s.unresolved = &unclassifiedStatements{texts: make(map[string]unclassifiedStatementInfo)}
		}
		for text, info := range c.unresolved {
			if !s.unresolved.add(text, info) {
				s.classifyOversizedStatement(text)
			}
		}
		s.unresolved.mayCallNextval = s.unresolved.mayCallNextval || c.class.Nextval
		s.unresolved.catalogLoad, s.unresolved.addedInTxn = max(s.unresolved.catalogLoad, c.resolvingLoad), s.unresolved.addedInTxn || len(c.unresolved) > 0
	}
	u := s.unresolved
	if u == nil || !u.addedInTxn || s.txn.IsOnServer() {
		return
	}
	u.catalogLoad, u.addedInTxn = max(u.catalogLoad, s.db.AddWaiter(s)), false
	if u.timer == nil {
		u.deadline, u.timer = wait.After(resolveTimeout), time.AfterFunc(resolveTimeout, s.NotifyLoadDone)
	}
	s.setPinReasons(s.pins | route.PinDefinition)
}

// add stores a statement's text, and reports whether it fit within the size limit.
func (u *unclassifiedStatements) add(text string, info unclassifiedStatementInfo) bool {
	u.endedWithDiscardAll, u.discardedSequences = false, false
	if _, ok := u.texts[text]; ok {
		return true
	}
	if u.size+len(text) > maxQueryLen {
		return false
	}
	u.texts[text] = info
	u.size += len(text)
	return true
}

// classifyOversizedStatement handles a statement that is too large to store until the next catalog
// load. It classifies the statement now by scanning for keywords, and marks the connection as not
// reusable.
func (s *session) classifyOversizedStatement(text string) {
	words := route.NewLongText(s.db.LastLoad().Catalog)
	words.Add([]byte(text))
	s.unresolved.overflow = route.Join(s.unresolved.overflow, words.Class())
	s.serverConn.Unfit = true
}

// NotifyLoadDone implements definitions.Waiter. It wakes the session after a catalog load, even
// though the client has sent nothing. Any goroutine may call it.
func (s *session) NotifyLoadDone() {
	s.postToLoop(func() {
		if s.unresolvedOnLostConn != nil && s.waiter.Task != nil {
			s.waiter.Wake()
		} else {
			s.loop.Start(s)
		}
	})
}

// clearUnclassifiedStatements forgets the statements that were waiting for a catalog reload, so that
// they no longer pin the connection.
func (s *session) clearUnclassifiedStatements() {
	if s.unresolved != nil {
		s.db.RemoveWaiter(s)
		if s.unresolved.timer != nil {
			s.unresolved.timer.Stop()
		}
		s.unresolved = nil
		s.setPinReasons(s.pins &^ route.PinDefinition)
	}
}

// updateStateAfterCatalogReload determines what session state was created by statements that ran before the
// catalog could classify them. It uses the new catalog, then queries the server, and releases the
// connection if nothing pins it. It does nothing while the session is still waiting for the
// catalog.
func (s *session) updateStateAfterCatalogReload() error {
	u, load := s.unresolved, s.db.LastLoad()
	// The alternative to waiting longer would be a pin for sequences, which does not end by itself.
	awaitsSequences := u.mayCallNextval && s.wouldNextvalPin(u)
	if load.Load < u.catalogLoad && (awaitsSequences || !wait.HasPassed(u.deadline)) {
		return nil
	}
	class := s.classifySavedStatements(u, load)
	if class.Unseen != "" && !wait.HasPassed(u.deadline) {
		u.catalogLoad = load.Load + 1
		s.db.LoadRelations(class)
		return s.updateStateAfterCatalogReload()
	}
	s.clearUnclassifiedStatements()
	if u.endedWithDiscardAll && class.Pin != route.PinNone {
		s.discardConn()
		s.setPinReasons(route.PinNone)
		return nil
	}
	s.markConnIfStateLasts(class)
	s.addPins(class.Pin, class)
	if class.Schema {
		s.ddlCatalogLoad = s.db.Invalidate()
	}
	s.recheckPins = true
	err := s.queryAfterBatch(func() error {
		s.cycle.ReadyStatus, s.cycle.hasExecute, s.cycle.class.Resets = wire.Idle, true, class.Resets
		s.settings.Dirty = route.Union(class.Sets, route.AnySetting)
		return s.refreshSettings()
	})
	switch {
	case err != nil:
		return err
	case s.serverConn != nil:
		return s.releaseIfUnpinned()
	case u.createdSessionState(class):
		return errSessionStateLost
	}
	return nil
}

// classifySavedStatements classifies all statements in u with the catalog of the given load, and returns
// their combined classification.
func (s *session) classifySavedStatements(u *unclassifiedStatements, load *definitions.LoadResult) *route.Class {
	var all batch
	read := 0
	for text, info := range u.texts {
		if read += len(text); read > BufferSize { // let other sessions run
			s.waiter.Yield()
			read = 0
		}
		masked, _ := info.reading.MaskForCatalog([]byte(text)) // it was masked before
		c := route.Classify(masked, info.reading.StandardStrings, load.Catalog)
		c.Schema, c.Defaults = c.Schema && !info.changesSchema, c.Defaults && !info.changesDefaults
		all.mergeClass(c)
	}
	all.class.Pin |= u.overflow.Pin
	all.class.ScopedPin &^= u.overflow.Pin
	all.class.Sets = route.Union(all.class.Sets, u.overflow.Sets)
	// An outdated catalog cannot rule out nextval, and the server cannot be asked.
	all.class.Nextval = all.class.Nextval || u.overflow.Unknown() || u.mayCallNextval && load.Load < u.catalogLoad
	if all.class.Nextval && s.wouldNextvalPin(u) {
		all.class.Pin |= route.PinSequence
	}
	if u.endedWithDiscardAll {
		all.class.Pin &= route.PinLibrary | route.PinBackend | route.PinUnread
	}
	return &all.class
}

// wouldNextvalPin reports whether the session needs its connection for currval if a statement in u has called nextval.
func (s *session) wouldNextvalPin(u *unclassifiedStatements) bool {
	return s.user.usesCurrval.Load() && !u.discardedSequences && !u.endedWithDiscardAll
}

// discardLostConn discards a lost connection and reports whether session state was lost with it. If
// the connection was held only for statements that await a catalog reload, it returns false; the
// check for lost state is then made before the client's next request.
func (s *session) discardLostConn() (hadState bool) {
	pinned, unresolved := s.pins, s.unresolved
	s.discardConn()
	if s.settings.InTxn == clientsettings.Committed {
		return true
	}
	if pinned == route.PinDefinition {
		s.unresolvedOnLostConn = unresolved
		return false
	}
	return pinned != route.PinNone
}

// checkForLostSessionState waits for the catalog reload that is needed to classify the statements that
// ran on a lost connection. It returns errSessionStateLost if they had created session state.
func (s *session) checkForLostSessionState() error {
	u := s.unresolvedOnLostConn
	s.db.AddWaiter(s)
	defer s.db.RemoveWaiter(s)
	var class *route.Class
	for class == nil || class.Unseen != "" {
		load, expired := s.db.LastLoad(), wait.HasPassed(u.deadline)
		if load.Load < u.catalogLoad && !expired {
			if s.waiter.Park(u.deadline)&reactor.Closed != 0 {
				return errProxyShuttingDown
			}
			continue
		}
		if class = s.classifySavedStatements(u, load); expired {
			break
		}
		u.catalogLoad = load.Load + 1
		s.db.LoadRelations(class)
	}
	s.unresolvedOnLostConn = nil
	if u.createdSessionState(class) {
		return errSessionStateLost
	}
	return nil
}

// createdSessionState reports whether the statements, whose combined class is given, created session
// state.
func (u *unclassifiedStatements) createdSessionState(class *route.Class) bool {
	return class.Pin != route.PinNone || class.Sets != "" && !u.endedWithDiscardAll
}

// errSessionStateLost ends a session whose state was lost with its server connection.
var errSessionStateLost = func() *wire.Error {
	e := newConnLossClientError(nil, nil)
	e.Severity = "FATAL"
	return e
}()
