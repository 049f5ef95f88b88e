package session

import (
	"time"

	"github.com/lsnproxy/lsnproxy/backend"
	"github.com/lsnproxy/lsnproxy/lsn"
	"github.com/lsnproxy/lsnproxy/route"
	"github.com/lsnproxy/lsnproxy/wire"
)

// Client describes one connected client, for display to operators.
type Client struct {
	Address, User, Database string
	PID                     uint32 // the process ID that the client received at login
	Begun                   time.Time
	State                   string // login, idle, active, in transaction, failed transaction, replication, console
	Pinned                  string // why the session must keep its server connection; "" if it need not
	Token                   lsn.Token

	ID          uint64        // unique among the clients of this proxy
	Local       string        // the proxy's address that the client connected to
	Application string        // the client's application_name
	Statements  int           // number of named prepared statements
	Asked       time.Time     // start of the last request, or the connection time
	Waiting     bool          // the current request has no server connection yet
	Waits       time.Duration // how long the current request has been waiting

	File int    // file descriptor of the client's socket
	TLS  string // description of the client's TLS connection, from backend.DescribeTLS; "" during the login

	// Holds reports whether the session holds a server connection. If so, the following fields
	// describe that connection.
	Holds      bool
	ServerFile int
	Node       int
	ServerPID  uint32
	ServerBorn time.Time
	ServerTLS  string
	ServerUser string        // the role that the connection is logged in as
	Held       time.Duration // how long the session has held the connection; 0 for replication
}

// List returns all connected clients. It waits for every event loop, so it must not be called from
// an event loop.
func (s *Server) List() []Client {
	var all []Client
	for _, ls := range s.loops {
		ls.loop.Call(func() { all = append(all, ls.listClients()...) })
	}
	return all
}

// listClients returns the clients of one loop. It runs on that loop.
func (ls *loopState) listClients() []Client {
	all := make([]Client, 0, len(ls.sessions))
	for x := range ls.sessions {
		c := Client{
			User: x.source.Spec.ClientName(), Database: x.source.Spec.Login.Database,
			PID: x.pid, Begun: x.connectedAt, State: x.stateName(), Token: x.srv.board.View().Token(x.token.Memory.Token()),
		}
		if a := x.client.RemoteAddr(); a != nil {
			c.Address = a.String()
		}
		if a := x.client.LocalAddr(); a != nil {
			c.Local = a.String()
		}
		c.ID, c.Statements, c.Asked, c.File = x.id, x.statements.Len(), x.connectedAt, x.client.File()
		if x.loggedIn { // the TLS state is locked during the handshake
			c.TLS = backend.DescribeTLS(x.client.TLS())
		}
		if x.settings.Current != nil {
			c.Application = x.settings.Current.Of("application_name")
		}
		if x.requestStart != 0 {
			ago := ls.loop.Since(x.requestStart)
			c.Asked = time.Now().Add(-ago)
			c.Waiting = x.held.Conn == nil && (x.servingRequest || x.atBarrier)
			if c.Waiting {
				c.Waits = ago
			}
		}
		if x.token.Memory.Token().IsZero() {
			c.Token = lsn.Token{}
		}
		if x.held.Pins != route.PinNone {
			c.Pinned = x.held.Pins.String()
		}
		if x.held.Conn != nil {
			c.Holds, c.Node, c.ServerPID, c.ServerBorn = true, x.held.Conn.Node, x.held.Conn.PID(), x.held.Conn.Born
			c.ServerFile, c.ServerUser = x.held.Conn.Net.File(), x.source.Spec.Login.User
			c.ServerTLS = x.held.Conn.TLSInfo
			if !x.dedicatedTask {
				c.Held = ls.loop.Since(x.relay.HeldSince)
			}
		}
		all = append(all, c)
	}
	return all
}

func (s *session) stateName() string {
	switch {
	case s.pid == 0:
		return "login"
	case s.dedicatedTask && s.held.Conn == nil:
		return "console"
	case s.dedicatedTask:
		return "replication"
	case s.isBusy():
		return "active"
	case s.txn.IsLost(), s.txn.Status() == wire.Failed:
		return "failed transaction"
	case s.txn.Status() == wire.InTx:
		return "in transaction"
	default:
		return "idle"
	}
}
