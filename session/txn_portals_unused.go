package session

import (
	"slices"

	"github.com/lsnproxy/lsnproxy/wire"
)

// Drivers leave unfinished portals that the application no longer uses. Such a portal would keep its transaction on
// the follower, and its snapshot may block the replay that the transaction then waits for.

// portalsClosedFirst returns the unfinished portals that the batch begins by closing, as pgjdbc's batches do. They are
// those of reads, and of set_config with given values. A move would repeat other statements for the rows that were left.
func (s *session) portalsClosedFirst() (closed []*portal) {
	for i := range s.cycle.steps {
		st := &s.cycle.steps[i]
		if st.typ != wire.Close || st.form != formNormal {
			break
		}
		name, _, _ := wire.CString(s.stepBody(st)[1:])
		p := s.recordedTxn.findPortal(string(name))
		if st.targetType == 'P' && p != nil && !p.completed && (p.entry.text == readPlaceholder || p.entry.bound != nil) && !slices.Contains(closed, p) {
			closed = append(closed, p)
		}
	}
	return closed
}

// unusedUnnamedPortal returns the unnamed portal if it has been executed in part, as by asyncpg's fetchrow and pgjdbc's
// setMaxRows, and the batch neither uses nor replaces it. No message tells whether the client will use it again.
func (s *session) unusedUnnamedPortal() *portal {
	if p := s.recordedTxn.findPortal(""); p != nil && p.started && !p.completed && s.firstUseOfUnnamedPortal() == portalUnused {
		return p
	}
	return nil
}

// closePortals closes portals of the transaction before the batch is sent. A second Close of a portal is not an error.
func (s *session) closePortals(portals ...*portal) error {
	if len(portals) == 0 {
		return nil
	}
	return s.queryBeforeBatch(func() error {
		s.ensureServerWriteBuffer()
		for _, p := range portals {
			s.recordedTxn.removePortal(p.name)
			s.serverOut = wire.AppendClosePortal(s.serverOut, p.name)
			s.cycle.trackInternalMessage(step{typ: wire.Close})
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
	for i := range s.cycle.steps {
		st := &s.cycle.steps[i]
		body := s.stepBody(st)
		if st.typ == wire.Describe && len(body) > 0 && st.targetType == 'P' {
			body = body[1:]
		}
		switch portal, _, _ := wire.CString(body); {
		case st.typ == wire.Query, st.typ == wire.Bind && len(portal) == 0:
			return portalReplaced
		case st.typ == wire.Execute && len(portal) == 0, st.typ == wire.Describe && st.targetType == 'P' && len(portal) == 0:
			return portalUsed
		}
	}
	return portalUnused
}
