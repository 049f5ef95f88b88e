package session

import (
	"time"

	"github.com/lsnproxy/lsnproxy/lsn"
	"github.com/lsnproxy/lsnproxy/route"
	"github.com/lsnproxy/lsnproxy/wire"
)

// Client is one client, for people.
type Client struct {
	Address, User, Database string
	PID                     uint32 // that it was told
	Begun                   time.Time
	State                   string // login, idle, active, in transaction, failed transaction, replication, console
	Pinned                  string // why it holds its server connection beyond the transaction; "" if it does not
	Token                   lsn.Token

	ID          uint64        // tells it from all other clients of this proxy
	Local       string        // the address that it has come to
	Application string        // its application_name
	Statements  int           // that it has prepared by name
	Asked       time.Time     // when it asked for something last
	Waiting     bool          // what it asked for waits for a server connection, or for what that needs
	Waits       time.Duration // that is for how long

	File int // the number of its socket

	// The server connection that it holds, if it holds one.
	Holds      bool
	ServerFile int
	Node       int
	ServerPID  uint32
	ServerBorn time.Time
}

// List tells of all clients. It waits for every loop, so it must not be called on one.
func (s *Server) List() []Client {
	var all []Client
	for _, ls := range s.loops {
		ls.loop.Call(func() { all = append(all, ls.listClients()...) })
	}
	return all
}

// listClients tells of the clients of one loop. It runs there.
func (ls *loopState) listClients() []Client {
	all := make([]Client, 0, len(ls.sessions))
	for x := range ls.sessions {
		c := Client{
			User: x.connSpec.clientName(), Database: x.connSpec.login.Database,
			PID: x.pid, Begun: x.connectedAt, State: x.stateName(), Token: x.srv.board.View().Token(x.tokenState.Token()),
		}
		if a := x.client.RemoteAddr(); a != nil {
			c.Address = a.String()
		}
		if a := x.client.LocalAddr(); a != nil {
			c.Local = a.String()
		}
		c.ID, c.Statements, c.Asked, c.File = x.id, len(x.statements), x.connectedAt, x.client.File()
		if x.settings != nil {
			c.Application = x.settings.Of("application_name")
		}
		if x.requestStart != 0 {
			ago := ls.loop.Since(x.requestStart)
			c.Asked = time.Now().Add(-ago)
			c.Waiting = x.serverConn == nil && (x.servingRequest || x.atBarrier)
			if c.Waiting {
				c.Waits = ago
			}
		}
		if x.tokenState.Token().IsZero() {
			c.Token = lsn.Token{}
		}
		if x.pins != route.PinNone {
			c.Pinned = x.pins.String()
		}
		if x.serverConn != nil {
			c.Holds, c.Node, c.ServerPID, c.ServerBorn = true, x.serverConn.Node, x.serverConn.PID(), x.serverConn.Born
			c.ServerFile = x.serverConn.Net.File()
		}
		all = append(all, c)
	}
	return all
}

func (s *session) stateName() string {
	switch {
	case s.pid == 0:
		return "login"
	case s.dedicatedTask && s.serverConn == nil:
		return "console"
	case s.dedicatedTask:
		return "replication"
	case s.isBusy():
		return "active"
	case s.txnLost, s.txnStatus == wire.Failed:
		return "failed transaction"
	case s.txnStatus == wire.InTx:
		return "in transaction"
	default:
		return "idle"
	}
}
