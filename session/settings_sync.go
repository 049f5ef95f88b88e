package session

import (
	"github.com/lsnproxy/lsnproxy/internal/request"
	"github.com/lsnproxy/lsnproxy/internal/setting"
	"github.com/lsnproxy/lsnproxy/internal/sqlstate"
	"github.com/lsnproxy/lsnproxy/route"
	"github.com/lsnproxy/lsnproxy/wire"
)

// syncSettings applies the session's settings to its server connection before the batch runs. The
// SET commands are sent together with the batch if their failure is certain to keep the batch from
// running. Otherwise syncSettings sends them first and waits for the result.
func (s *session) syncSettings(b *request.Batch) error {
	if !s.out.PlanSettings() || b.Complete && !b.Class.MayEndTransaction() {
		return nil
	}
	return s.relay.Silently(func() error {
		s.out.EnsureBuffer()
		s.out.PendingSettings(false)
		return s.relay.Await()
	})
}

// syncSettingsOnHeldConn applies the startup values that a reset has removed from the held connection. A pinned
// connection must outlast an error, such as a cancel, so there the commands run apart from the batch.
func (s *session) syncSettingsOnHeldConn(b *request.Batch) error {
	if s.held.Pins == route.PinNone {
		return s.syncSettings(b)
	}
	c, current := s.held.Conn, s.held.Conn.Set
	if !s.out.PlanSettings() {
		return nil
	}
	change := s.out.Pending
	s.out.Pending = nil
	err := s.applySettingsAlone(change)
	if e, ok := asNonFatalError(err); ok && e.Code == sqlstate.InsufficientPrivilege {
		change.ApplyAsLogin(current, c.Set)
		err = s.applySettingsAlone(change)
	}
	if err != nil {
		c.Settings, c.Set = nil, current
	}
	return err
}

// applySettingsAlone applies a change and waits for the result. It returns the server's error as a *wire.Error.
func (s *session) applySettingsAlone(change *setting.Change) error {
	return s.relay.Internally(func() error {
		for _, sql := range change.StandaloneQueries() {
			if _, err := s.relay.Value(sql); err != nil {
				return err
			}
			if s.req.ErrorResponse != nil {
				return wire.DecodeError(s.req.ErrorResponse)
			}
		}
		return nil
	})
}
