package session

import (
	"strconv"
	"strings"

	"github.com/lsnproxy/lsnproxy/backend"
	"github.com/lsnproxy/lsnproxy/wire"
)

// beginSettingsTxn begins a transaction by the extended protocol. If that fails the server
// skips all that follows, and if one of the queries behind it fails, what follows
// them meets a failed transaction: so a statement never runs with settings that
// are not the session's. The level keeps a default from asking for more.
var beginSettingsTxn = appendParseBindExecute(nil, "BEGIN ISOLATION LEVEL READ COMMITTED")

// appendParseBindExecute appends what prepares and executes sql, without a Sync.
func appendParseBindExecute(b []byte, sql string) []byte {
	b = wire.AppendParse(b, "", append([]byte(sql), 0, 0, 0))
	b = append(wire.AppendBindHead(b, nil, "", 6), 0, 0, 0, 0, 0, 0)
	return append(b, wire.Execute, 0, 0, 0, 9, 0, 0, 0, 0, 0)
}

// addSettingsSteps notes that the answers to it are due.
func (s *session) addSettingsSteps() {
	s.cycle.addInternalStep(step{typ: wire.Parse, purpose: purposeSyncSettings, setsUnnamed: true, unnamedID: backend.Unknown})
	s.cycle.addInternalStep(step{typ: wire.Bind, purpose: purposeSyncSettings})
	s.cycle.addInternalStep(step{typ: wire.Execute, purpose: purposeSyncSettings})
}

// queuePendingSettings sends what brings the connection in line; text: a Query follows at once.
func (s *session) queuePendingSettings(beforeQuery bool) {
	p, c := s.pendingSettings, &s.cycle
	s.pendingSettings = nil
	switch {
	case p.Immediate && !c.internal && !c.awaitingSync && !c.inReadOnlyBlock && s.txnStatus == wire.Idle && isReadKind(c.class.Kind) && !(beforeQuery && s.serverKeepsImplicitTxn()):
		s.queueSettingsInReadTxn(p.Commands)
	case p.ChangesOnlyApplicationName():
		s.serverOut = wire.AppendQuery(s.serverOut, p.Commands[0])
		c.addInternalStep(step{typ: wire.Query, purpose: purposeSetApplicationName})
	default:
		s.serverOut = append(s.serverOut, beginSettingsTxn...)
		s.addSettingsSteps()
		for _, sql := range p.Queries() {
			s.serverOut = wire.AppendQuery(s.serverOut, sql)
			c.addInternalStep(step{typ: wire.Query, purpose: purposeSyncSettings})
		}
	}
}

// serverKeepsImplicitTxn reports whether the server leaves a transaction open that nobody has begun, when a Query
// with one statement comes behind an Execute without a Sync between them. PostgreSQL does from 18 on.
func (s *session) serverKeepsImplicitTxn() bool {
	major, _, _ := strings.Cut(s.serverConn.Params["server_version"], ".")
	n, err := strconv.Atoi(major)
	return err != nil || n >= 18 // 19beta1 is no number
}

// queueSettingsInReadTxn sends commands into the transaction of the read that follows, which saves a
// transaction and an answer. If one fails, the server skips the read.
func (s *session) queueSettingsInReadTxn(commands []string) {
	for _, sql := range commands {
		s.serverOut = appendParseBindExecute(s.serverOut, sql)
		s.addSettingsSteps()
	}
	s.cycle.steps[len(s.cycle.steps)-1].purpose = purposeEndSyncSettings
	s.cycle.syncInClientTxn = true
}

// revertSettingsSync notes that the connection is set as it was before: the transaction that brought it in
// line has failed.
func (s *session) revertSettingsSync() {
	if s.cycle.syncInClientTxn {
		s.serverConn.Settings, s.serverConn.Set = nil, s.cycle.previousSettings
		s.cycle.syncInClientTxn = false
	}
}

// settingsSyncError says that a connection could not be brought in line, and in the
// server's words why.
type settingsSyncError struct{ cause *wire.Error }

func (e *settingsSyncError) Error() string { return "settings not taken over: " + e.cause.Message }
