package session

import (
	"strconv"
	"strings"

	"github.com/lsnproxy/lsnproxy/backend"
	"github.com/lsnproxy/lsnproxy/wire"
)

// beginSettingsTxn holds the extended-protocol messages that begin the transaction in which a
// session's settings are applied to a connection. If BEGIN fails, the server skips the following
// messages. If a later command fails, the client's statement finds the transaction aborted. So a
// statement never runs with the wrong settings. The explicit isolation level overrides a stricter
// default.
var beginSettingsTxn = appendParseBindExecute(nil, "BEGIN ISOLATION LEVEL READ COMMITTED")

// appendParseBindExecute appends Parse, Bind and Execute messages for sql, without a Sync.
func appendParseBindExecute(b []byte, sql string) []byte {
	b = wire.AppendParse(b, "", append([]byte(sql), 0, 0, 0))
	b = append(wire.AppendBindHead(b, nil, "", 6), 0, 0, 0, 0, 0, 0)
	return append(b, wire.Execute, 0, 0, 0, 9, 0, 0, 0, 0, 0)
}

// expectSettingsResponses tells the session to expect, and hide from the client, the responses to the
// Parse, Bind and Execute of one command that applies its settings.
func (s *session) expectSettingsResponses() {
	s.cycle.trackInternalMessage(step{typ: wire.Parse, purpose: purposeSyncSettings, setsUnnamed: true, unnamedID: backend.Unknown})
	s.cycle.trackInternalMessage(step{typ: wire.Bind, purpose: purposeSyncSettings})
	s.cycle.trackInternalMessage(step{typ: wire.Execute, purpose: purposeSyncSettings})
}

// queuePendingSettings queues the commands that apply the session's settings to the connection.
// beforeQuery is true if a Query message follows immediately.
func (s *session) queuePendingSettings(beforeQuery bool) {
	p, c := s.pendingSettings, &s.cycle
	s.pendingSettings = nil
	switch {
	case p.Immediate && !c.internal && !c.awaitingSync && !c.inReadOnlyBlock && !s.txn.IsOnServer() && isReadKind(c.class.Kind) && !(beforeQuery && s.serverKeepsImplicitTxn()):
		s.queueSettingsInReadTxn(p.Commands)
	case p.ChangesOnlyApplicationName():
		s.serverOut = wire.AppendQuery(s.serverOut, p.Commands[0])
		c.trackInternalMessage(step{typ: wire.Query, purpose: purposeSetApplicationName})
	default:
		s.serverOut = append(s.serverOut, beginSettingsTxn...)
		s.expectSettingsResponses()
		for _, sql := range p.Queries() {
			s.serverOut = wire.AppendQuery(s.serverOut, sql)
			c.trackInternalMessage(step{typ: wire.Query, purpose: purposeSyncSettings})
		}
	}
}

// serverKeepsImplicitTxn reports whether the server leaves the implicit transaction open when a
// single-statement Query follows an Execute without a Sync. PostgreSQL 18 and later do.
func (s *session) serverKeepsImplicitTxn() bool {
	major, _, _ := strings.Cut(s.serverConn.Params["server_version"], ".")
	n, err := strconv.Atoi(major)
	return err != nil || n >= 18 // a version such as 19beta1 does not parse
}

// queueSettingsInReadTxn queues the commands that apply the session's settings so that they run in
// the implicit transaction of the following read. This saves a transaction and a response. If a
// command fails, the server skips the read.
func (s *session) queueSettingsInReadTxn(commands []string) {
	for _, sql := range commands {
		s.serverOut = appendParseBindExecute(s.serverOut, sql)
		s.expectSettingsResponses()
	}
	s.cycle.steps[len(s.cycle.steps)-1].purpose = purposeEndSyncSettings
	s.cycle.syncInClientTxn = true
}

// restoreConnSettingsAfterRollback restores the proxy's record of the connection's previous settings, if the
// session's settings were applied inside a client transaction that has now failed. The server has
// rolled those settings back.
func (s *session) restoreConnSettingsAfterRollback() {
	if s.cycle.syncInClientTxn {
		s.serverConn.Settings, s.serverConn.Set = nil, s.cycle.previousSettings
		s.cycle.syncInClientTxn = false
	}
}

// settingsSyncError reports that the session's settings could not be applied to a server
// connection. cause is the server's error.
type settingsSyncError struct{ cause *wire.Error }

func (e *settingsSyncError) Error() string {
	return "could not apply session settings: " + e.cause.Message
}
