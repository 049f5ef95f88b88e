package memory

import "github.com/lsnproxy/lsnproxy/lsn"

// ExportedState is the part of a Memory that a take-over passes to the new process. WAL positions
// are valid in both processes, but instants and node numbers are not, so they are left out.
type ExportedState struct {
	Token, Reported, Lost lsn.Position
	ReportDue             bool
}

// Export returns the state to pass to a new process. The Memory must have no pending read or write.
func (m *Memory) Export() ExportedState {
	return ExportedState{Token: m.token, Reported: m.reported, Lost: m.lost, ReportDue: m.reportDue}
}

// Memory restores the Memory from which c was exported.
func (c ExportedState) Memory() Memory {
	return Memory{pending: noAccess, token: c.Token, reported: c.Reported, lost: c.Lost, reportDue: c.ReportDue}
}
