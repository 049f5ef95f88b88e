package session

import (
	"github.com/lsnproxy/lsnproxy/internal/exchange"
	"github.com/lsnproxy/lsnproxy/internal/sqltext"
	"github.com/lsnproxy/lsnproxy/wire"
)

// beginSettingsTxn begins the transaction in which a session's settings are applied to a connection. It is sent
// without a Sync. If BEGIN fails, the server skips the following
// messages. If a later command fails, the client's statement finds the transaction aborted. So a
// statement never runs with the wrong settings. The explicit isolation level overrides a stricter
// default.
const beginSettingsTxn = "BEGIN ISOLATION LEVEL READ COMMITTED"

// queuePendingSettings queues the commands that apply the session's settings to the connection.
// beforeQuery is true if a Query message follows immediately.
func (s *session) queuePendingSettings(beforeQuery bool) {
	p, c := s.pendingSettings, &s.req.Cycle
	s.pendingSettings = nil
	switch {
	case p.Immediate && !c.Internal && !c.AwaitingSync && !c.InReadOnlyBlock && !s.txn.IsOnServer() && sqltext.IsRead(c.Class.Kind) && !(beforeQuery && s.held.ServerKeepsImplicitTxn()):
		s.queueSettingsInReadTxn(p.Commands)
	case p.ChangesOnlyApplicationName():
		c.Query(p.Commands[0], exchange.Step{Purpose: exchange.PurposeSetApplicationName})
	default:
		c.UnnamedCommand(beginSettingsTxn, exchange.PurposeSyncSettings)
		for _, sql := range p.Queries() {
			c.Query(sql, exchange.Step{Purpose: exchange.PurposeSyncSettings})
		}
	}
}

// queueSettingsInReadTxn queues the commands that apply the session's settings so that they run in
// the implicit transaction of the following read. This saves a transaction and a response. If a
// command fails, the server skips the read.
func (s *session) queueSettingsInReadTxn(commands []string) {
	for _, sql := range commands {
		s.req.UnnamedCommand(sql, exchange.PurposeSyncSettings)
	}
	s.req.Steps[len(s.req.Steps)-1].Purpose = exchange.PurposeEndSyncSettings
	s.req.SyncInClientTxn = true
}

// restoreConnSettingsAfterRollback restores the proxy's record of the connection's previous settings, if the
// session's settings were applied inside a client transaction that has now failed. The server has
// rolled those settings back.
func (s *session) restoreConnSettingsAfterRollback() {
	if s.req.SyncInClientTxn {
		s.held.Conn.Settings, s.held.Conn.Set = nil, s.req.PreviousSettings
		s.req.SyncInClientTxn = false
	}
}

// settingsSyncError reports that the session's settings could not be applied to a server
// connection. cause is the server's error.
type settingsSyncError struct{ cause *wire.Error }

func (e *settingsSyncError) Error() string {
	return "could not apply session settings: " + e.cause.Message
}
