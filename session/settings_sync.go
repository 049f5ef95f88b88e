package session

import (
	"github.com/lsnproxy/lsnproxy/backend"
	"github.com/lsnproxy/lsnproxy/internal/clientsettings"
	"github.com/lsnproxy/lsnproxy/internal/request"
	"github.com/lsnproxy/lsnproxy/internal/setting"
	"github.com/lsnproxy/lsnproxy/internal/sqlstate"
	"github.com/lsnproxy/lsnproxy/route"
	"github.com/lsnproxy/lsnproxy/wire"
)

// A session's settings are an immutable value, and each connection points to the value that was
// last applied to it. If the two pointers are equal, there is nothing to apply. Otherwise the SET
// commands precede the next statement in the same network write, in their own transaction, which is
// begun with the extended protocol. If a command fails, the statement is skipped or finds the
// transaction aborted, so no statement ever runs with another session's role. If the batch could
// end that transaction, or is not yet complete, the proxy first waits for the responses to the SET
// commands.
//
// If the settings cannot be applied, the connection is discarded, unless it is pinned. A read then moves
// to another node. On the leader, another connection is tried before the client gets the error.

// syncSettings applies the session's settings to its server connection before the batch runs. The
// SET commands are sent together with the batch if their failure is certain to keep the batch from
// running. Otherwise syncSettings sends them first and waits for the result.
func (s *session) syncSettings(b *request.Batch) error {
	if !s.planSettings() || b.Complete && !b.Class.MayEndTransaction() {
		return nil
	}
	return s.runInternalQueries(func() error {
		s.ensureServerWriteBuffer()
		s.queuePendingSettings(false)
		return s.awaitInternalResponses()
	})
}

// syncSettingsOnHeldConn applies the startup values that a reset has removed from the held connection. A pinned
// connection must outlast an error, such as a cancel, so there the commands run apart from the batch.
func (s *session) syncSettingsOnHeldConn(b *request.Batch) error {
	if s.held.Pins == route.PinNone {
		return s.syncSettings(b)
	}
	c, current := s.held.Conn, s.held.Conn.Set
	if !s.planSettings() {
		return nil
	}
	change := s.pendingSettings
	s.pendingSettings = nil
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
	return s.queryBeforeBatch(func() error {
		for _, sql := range change.StandaloneQueries() {
			if _, err := s.queryValue(sql); err != nil {
				return err
			}
			if s.req.ErrorResponse != nil {
				return wire.DecodeError(s.req.ErrorResponse)
			}
		}
		return nil
	})
}

// planSettings records the session's settings as those of its connection, and stores the commands that make
// them so in s.pendingSettings. It reports whether there are any.
func (s *session) planSettings() bool {
	c := s.held.Conn
	reset, discardPlans := s.reuse.Claim(), s.reuse.MustDiscardPlans(c)
	if c.Settings == s.settings.Current && !reset && !discardPlans {
		return false
	}
	want := s.settings.WantedOn(c, &s.srv.rejectedSettings)
	var p setting.Change
	current := c.Set
	s.req.ResetsConn = reset
	if reset || s.settingsDenied && c.Triggered == nil { // a reset would remove a login trigger's custom settings
		s.srv.counters.ServerResets.Add(1)
		p, c.Writer, current = setting.DiffAfterReset(want, s.held.OnLeader), 0, nil
	} else {
		p = setting.Diff(current, want)
	}
	if s.settings.Current.NeedsRole && len(p.Commands) > 0 {
		p.ApplyAsRole(s.settings.Current.ChangedAs, current, want)
		c.RanUserCode = true // the next session may not be able to undo the settings one by one
	}
	if discardPlans {
		p.DiscardPlans()
		c.Plans = backend.Plans{DiscardedAt: backend.Tick()}
	}
	s.req.PreviousSettings = c.Set
	c.Settings, c.Set = s.settings.Current, want
	clientsettings.RecordCustomOnConn(c)
	if p.Empty() {
		return false
	}
	s.srv.counters.SettingsSyncs.Add(1)
	s.pendingSettings = &p
	return true
}
