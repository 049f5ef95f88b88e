package failover

import (
	"context"
	"errors"

	"github.com/jackc/pgx/v5"

	"github.com/lsnproxy/lsnproxy/internal/pgops"
	"github.com/lsnproxy/lsnproxy/internal/servers"
)

// Errors for an address that does not lead to the expected server. Actions are planned from health
// checks but run on other connections, and a virtual IP address or a load balancer must not send
// them to a different server. The health checks reconnect when a new server appears at an address.
// An address that resolves to several servers is treated like a server that refuses connections: it
// neither counts as lost nor can be promoted.

var (
	errOtherServer = errors.New("the connection reached another server than the one that was examined")
	errAmbiguous   = errors.New("the address leads to several servers")
)

// connectVerifyingStartTime connects to address, and returns errOtherServer unless the server has
// the expected start time. An expected start time of 0 accepts any server.
func (r *Runner) connectVerifyingStartTime(ctx context.Context, address, replication string, wantStartTime int64) (*pgx.Conn, error) {
	// A login trigger that writes must not wait for a standby which this connection is about to attach.
	conn, err := r.connect(ctx, address, parameters{"replication": replication, "synchronous_commit": "local"})
	if err != nil || wantStartTime == 0 {
		return conn, err
	}
	server, err := queryIdentity(ctx, conn)
	if err == nil && server.Run != wantStartTime {
		err = errOtherServer
	}
	if err != nil {
		pgops.CloseConn(conn)
		return nil, err
	}
	return conn, nil
}

func queryIdentity(ctx context.Context, conn *pgx.Conn) (servers.Identity, error) {
	results, err := conn.PgConn().Exec(ctx, servers.IdentityQuery).ReadAll()
	if err != nil {
		return servers.Identity{}, err
	}
	var row []string
	if last := len(results) - 1; last >= 0 && len(results[last].Rows) == 1 {
		for _, value := range results[last].Rows[0] {
			row = append(row, string(value))
		}
	}
	return servers.ParseIdentity(row)
}

// serverStartTime returns the start time of the node's server, or 0 if the node is nil or unreachable.
func (n *Node) serverStartTime() int64 {
	if n == nil || !n.isReachable() {
		return 0
	}
	return n.Identity.Run
}

// lastSeenServerStartTime returns the start time of the server at address as of its latest health check, or 0 if
// the server is unknown or unreachable.
func (r *Runner) lastSeenServerStartTime(address string) int64 {
	p := r.probeFor(address)
	if p == nil {
		return 0
	}
	n := p.snapshot()
	return n.serverStartTime()
}

// startTimeFromLagMonitor returns the start time of the server that the replication lag monitor (package
// lagwatch) sees at this node's address, and whether the monitor sees several servers there.
func (p *probe) startTimeFromLagMonitor() (run int64, ambiguous bool) {
	if p.r.o.Watched == nil {
		return 0, false
	}
	return p.r.o.Watched(p.address)
}

// lagMonitorSeesOtherServer reports whether the replication lag monitor (package lagwatch) sees
// several servers at this node's address, or a different server than this probe's health checks do.
func (p *probe) lagMonitorSeesOtherServer() bool {
	run, ambiguous := p.startTimeFromLagMonitor()
	return ambiguous || run != 0 && run != p.snapshot().Identity.Run
}
