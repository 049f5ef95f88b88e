package session

import (
	"time"

	"github.com/lsnproxy/lsnproxy/internal/clientsettings"
	"github.com/lsnproxy/lsnproxy/internal/held"
	"github.com/lsnproxy/lsnproxy/internal/wait"
	"github.com/lsnproxy/lsnproxy/reactor"
	"github.com/lsnproxy/lsnproxy/route"
	"github.com/lsnproxy/lsnproxy/wire"
)

// resolveTimeout is the longest time that a session keeps its connection while it waits for a
// catalog load, unless it may need that connection for currval.
const resolveTimeout = 5 * time.Second

// saveUnclassifiedStatements stores in the session those statements of the finished batch whose effect on the
// session state is not yet known. Outside a transaction it also pins the connection and starts
// waiting for the next catalog.
func (s *session) saveUnclassifiedStatements() {
	c := &s.req.Cycle
	failed := c.FailedWithoutEffect() && !c.Class.Multi && !s.txn.IsOnServer()
	if c.HasBind && (!failed || s.reuse.IsPinnedByNextval(&c.Class)) { // the effect of nextval survives a failure
		if s.held.Unresolved == nil {
			s.held.Unresolved = new(held.Unresolved)
		}
		for text, info := range c.Unresolved {
			s.held.AddUnresolved(text, info, s.db.LastLoad().Catalog)
		}
		s.held.Unresolved.MayCallNextval = s.held.Unresolved.MayCallNextval || c.Class.Nextval
		s.held.Unresolved.CatalogLoad, s.held.Unresolved.AddedInTxn = max(s.held.Unresolved.CatalogLoad, c.ResolvingLoad), s.held.Unresolved.AddedInTxn || len(c.Unresolved) > 0
	}
	u := s.held.Unresolved
	if u == nil || !u.AddedInTxn || s.txn.IsOnServer() {
		return
	}
	u.CatalogLoad, u.AddedInTxn = max(u.CatalogLoad, s.db.AddWaiter(s)), false
	if u.Timer == nil {
		u.Deadline, u.Timer = wait.After(resolveTimeout), time.AfterFunc(resolveTimeout, s.NotifyLoadDone)
	}
	s.held.SetPins(s.held.Pins | route.PinDefinition)
}

// NotifyLoadDone implements definitions.Waiter. It wakes the session after a catalog load, even
// though the client has sent nothing. Any goroutine may call it.
func (s *session) NotifyLoadDone() {
	s.postToLoop(func() {
		if s.held.UnresolvedOnLostConn != nil && s.waiter.Task != nil {
			s.waiter.Wake()
		} else {
			s.loop.Start(s)
		}
	})
}

// clearUnclassifiedStatements forgets the statements that were waiting for a catalog reload, so that
// they no longer pin the connection.
func (s *session) clearUnclassifiedStatements() {
	if s.held.Unresolved != nil {
		s.db.RemoveWaiter(s)
		if s.held.Unresolved.Timer != nil {
			s.held.Unresolved.Timer.Stop()
		}
		s.held.Unresolved = nil
		s.held.SetPins(s.held.Pins &^ route.PinDefinition)
	}
}

// updateStateAfterCatalogReload determines what session state was created by statements that ran before the
// catalog could classify them. It uses the new catalog, then queries the server, and releases the
// connection if nothing pins it. It does nothing while the session is still waiting for the
// catalog.
func (s *session) updateStateAfterCatalogReload() error {
	u, load := s.held.Unresolved, s.db.LastLoad()
	// The alternative to waiting longer would be a pin for sequences, which does not end by itself.
	awaitsSequences := u.MayCallNextval && u.WouldNextvalPin(s.user.usesCurrval.Load())
	if load.Load < u.CatalogLoad && (awaitsSequences || !wait.HasPassed(u.Deadline)) {
		return nil
	}
	class := u.Classify(load, s.user.usesCurrval.Load(), s.waiter.Yield)
	if class.Unseen != "" && !wait.HasPassed(u.Deadline) {
		u.CatalogLoad = load.Load + 1
		s.db.LoadRelations(class)
		return s.updateStateAfterCatalogReload()
	}
	s.clearUnclassifiedStatements()
	if u.EndedWithDiscardAll && class.Pin != route.PinNone {
		s.discardConn()
		s.held.SetPins(route.PinNone)
		return nil
	}
	s.reuse.RecordLastingState(class)
	s.held.AddPins(class.Pin, class)
	if class.Schema {
		s.held.DDLCatalogLoad = s.db.Invalidate()
	}
	s.held.RecheckPins = true
	err := s.queryAfterBatch(func() error {
		s.req.ReadyStatus, s.req.HasExecute, s.req.Class.Resets = wire.Idle, true, class.Resets
		s.settings.Dirty = route.Union(class.Sets, route.AnySetting)
		return s.refreshSettings()
	})
	switch {
	case err != nil:
		return err
	case s.held.Conn != nil:
		return s.releaseIfUnpinned()
	case u.CreatedSessionState(class):
		return errSessionStateLost
	}
	return nil
}

// discardLostConn discards a lost connection and reports whether session state was lost with it. If
// the connection was held only for statements that await a catalog reload, it returns false; the
// check for lost state is then made before the client's next request.
func (s *session) discardLostConn() (hadState bool) {
	pinned, unresolved := s.held.Pins, s.held.Unresolved
	s.discardConn()
	if s.settings.InTxn == clientsettings.Committed {
		return true
	}
	if pinned == route.PinDefinition {
		s.held.UnresolvedOnLostConn = unresolved
		return false
	}
	return pinned != route.PinNone
}

// checkForLostSessionState waits for the catalog reload that is needed to classify the statements that
// ran on a lost connection. It returns errSessionStateLost if they had created session state.
func (s *session) checkForLostSessionState() error {
	u := s.held.UnresolvedOnLostConn
	s.db.AddWaiter(s)
	defer s.db.RemoveWaiter(s)
	var class *route.Class
	for class == nil || class.Unseen != "" {
		load, expired := s.db.LastLoad(), wait.HasPassed(u.Deadline)
		if load.Load < u.CatalogLoad && !expired {
			if s.waiter.Park(u.Deadline)&reactor.Closed != 0 {
				return errProxyShuttingDown
			}
			continue
		}
		if class = u.Classify(load, s.user.usesCurrval.Load(), s.waiter.Yield); expired {
			break
		}
		u.CatalogLoad = load.Load + 1
		s.db.LoadRelations(class)
	}
	s.held.UnresolvedOnLostConn = nil
	if u.CreatedSessionState(class) {
		return errSessionStateLost
	}
	return nil
}

// errSessionStateLost ends a session whose state was lost with its server connection.
var errSessionStateLost = func() *wire.Error {
	e := newConnLossClientError(nil, nil)
	e.Severity = "FATAL"
	return e
}()
