package memory

import "github.com/lsnproxy/lsnproxy/lsn"

// Carried is the part of a Memory that a take-over passes to the new process. Positions mean the
// same there, but instants and node numbers do not.
type Carried struct {
	Token, Told, Lost lsn.Position
	Owed              bool
}

// Carry returns the state to pass to a new process. The Memory must have no pending read or write.
func (m *Memory) Carry() Carried {
	return Carried{Token: m.token, Told: m.reported, Lost: m.lost, Owed: m.reportDue}
}

// Memory restores the Memory from which c was exported.
func (c Carried) Memory() Memory {
	return Memory{pending: noAccess, token: c.Token, reported: c.Told, lost: c.Lost, reportDue: c.Owed}
}
