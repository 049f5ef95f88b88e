package session

import (
	"slices"

	"github.com/lsnproxy/lsnproxy/internal/exchange"
	"github.com/lsnproxy/lsnproxy/internal/txn"
	"github.com/lsnproxy/lsnproxy/wire"
)

// Drivers leave unfinished portals that the application no longer uses. Such a portal would keep its transaction on
// the follower, and its snapshot may block the replay that the transaction then waits for.

// portalsClosedFirst returns the unfinished portals that the batch begins by closing, as pgjdbc's batches do.
func (s *session) portalsClosedFirst() (closed []*txn.Portal) {
	for i := range s.cycle.Steps {
		st := &s.cycle.Steps[i]
		if st.Type != wire.Close || st.Form != exchange.FormNormal {
			break
		}
		name, _, _ := wire.CString(s.stepBody(st)[1:])
		p := s.txn.Record().FindPortal(string(name))
		if st.TargetType == 'P' && p != nil && p.IsAbandonable() && !slices.Contains(closed, p) {
			closed = append(closed, p)
		}
	}
	return closed
}

// unusedUnnamedPortal returns the unnamed portal if it has been executed in part, as by asyncpg's fetchrow and pgjdbc's
// setMaxRows, and the batch neither uses nor replaces it. No message tells whether the client will use it again.
func (s *session) unusedUnnamedPortal() *txn.Portal {
	if p := s.txn.Record().FindPortal(""); p != nil && p.IsSuspended() && s.firstUseOfUnnamedPortal() == portalUnused {
		return p
	}
	return nil
}

// closePortals closes portals of the transaction before the batch is sent. A second Close of a portal is not an error.
func (s *session) closePortals(portals ...*txn.Portal) error {
	if len(portals) == 0 {
		return nil
	}
	return s.queryBeforeBatch(func() error {
		s.ensureServerWriteBuffer()
		for _, p := range portals {
			s.txn.Record().ClosePortal(p.Name())
			s.cycle.ClosePortal(p.Name(), step{})
		}
		return s.sendSyncAndWait()
	})
}

// portalUse is what a batch does with a portal.
type portalUse uint8

const (
	portalUsed portalUse = iota
	portalReplaced
	portalUnused
)

// replacesUnnamedPortal reports whether the current batch replaces or drops the unnamed portal
// before using it.
func (s *session) replacesUnnamedPortal() bool { return s.firstUseOfUnnamedPortal() == portalReplaced }

func (s *session) firstUseOfUnnamedPortal() portalUse {
	for i := range s.cycle.Steps {
		st := &s.cycle.Steps[i]
		body := s.stepBody(st)
		if st.Type == wire.Describe && len(body) > 0 && st.TargetType == 'P' {
			body = body[1:]
		}
		switch portal, _, _ := wire.CString(body); {
		case st.Type == wire.Query, st.Type == wire.Bind && len(portal) == 0:
			return portalReplaced
		case st.Type == wire.Execute && len(portal) == 0, st.Type == wire.Describe && st.TargetType == 'P' && len(portal) == 0:
			return portalUsed
		}
	}
	return portalUnused
}
