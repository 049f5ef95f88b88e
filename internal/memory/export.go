package memory

import "github.com/lsnproxy/lsnproxy/lsn"

// ExportedState is the part of a session's read and write history that is passed to the new proxy
// process during an online restart (take-over). It holds WAL positions, but no monotonic times or
// node numbers, which are valid only within one process.
type ExportedState struct {
	Token, Reported, Lost lsn.Position
	ReportDue             bool
}

// Export returns the state to pass to a new process. The Memory must have no pending read or write.
func (m *Memory) Export() ExportedState {
	return ExportedState{Token: m.token, Reported: m.reported, Lost: m.lost, ReportDue: m.reportDue}
}

// Restore rebuilds a session's read and write history from its exported state.
func (c ExportedState) Restore() Memory {
	return Memory{pending: noAccess, token: c.Token, reported: c.Reported, lost: c.Lost, reportDue: c.ReportDue}
}
