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
	for _, h := range s.loops {
		h.loop.Call(func() { all = append(all, h.list()...) })
	}
	return all
}

// list tells of the clients of one loop. It runs there.
func (h *loopSessions) list() []Client {
	all := make([]Client, 0, len(h.sessions))
	for x := range h.sessions {
		c := Client{
			User: x.access.clientName(), Database: x.access.login.Database,
			PID: x.pid, Begun: x.begun, State: x.state(), Token: x.srv.board.View().Token(x.memory.Token()),
		}
		if a := x.client.RemoteAddr(); a != nil {
			c.Address = a.String()
		}
		if a := x.client.LocalAddr(); a != nil {
			c.Local = a.String()
		}
		c.ID, c.Statements, c.Asked, c.File = x.serial, len(x.statements), x.begun, x.client.File()
		if x.settings != nil {
			c.Application = x.settings.Of("application_name")
		}
		if x.spoke != 0 {
			ago := h.loop.Since(x.spoke)
			c.Asked = time.Now().Add(-ago)
			c.Waiting = x.conn == nil && (x.serving || x.barred)
			if c.Waiting {
				c.Waits = ago
			}
		}
		if x.memory.Token().IsZero() {
			c.Token = lsn.Token{}
		}
		if x.pinned != route.PinNone {
			c.Pinned = x.pinned.String()
		}
		if x.conn != nil {
			c.Holds, c.Node, c.ServerPID, c.ServerBorn = true, x.conn.Node, x.conn.PID(), x.conn.Born
			c.ServerFile = x.conn.Net.File()
		}
		all = append(all, c)
	}
	return all
}

func (s *session) state() string {
	switch {
	case s.pid == 0:
		return "login"
	case s.relaying && s.conn == nil:
		return "console"
	case s.relaying:
		return "replication"
	case s.busy():
		return "active"
	case s.aborted, s.status == wire.Failed:
		return "failed transaction"
	case s.status == wire.InTx:
		return "in transaction"
	default:
		return "idle"
	}
}
