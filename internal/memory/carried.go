package memory

import "github.com/lsnproxy/lsnproxy/lsn"

// Carried is a settled Memory on its way to another process: positions mean the same there, but
// not instants and the numbers of nodes.
type Carried struct {
	Token, Told, Lost lsn.Position
	Owed              bool
}

// Carry returns what another process has to know; Settled has to be true.
func (m *Memory) Carry() Carried {
	return Carried{Token: m.token, Told: m.reported, Lost: m.lost, Owed: m.reportDue}
}

// Memory is what was carried.
func (c Carried) Memory() Memory {
	return Memory{pending: noAccess, token: c.Token, reported: c.Told, lost: c.Lost, reportDue: c.Owed}
}
