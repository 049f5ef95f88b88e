package failover

import (
	"context"
	"errors"

	"github.com/jackc/pgx/v5"

	"github.com/lsnproxy/lsnproxy/internal/servers"
)

// Decisions rest on what a probe has seen over its connection, and are carried out over other connections. An
// address that moves, or a balancer, must not send those to another server. A probe follows the watcher to the
// server that an address leads to, and an address that leads to several counts as a server that refuses logins:
// it is neither lost nor a candidate.

var (
	errOtherServer = errors.New("the connection reached another server than the one that was examined")
	errAmbiguous   = errors.New("the address leads to several servers")
)

// connectToRun is connect, and fails unless it reaches the server that was started at run. 0 accepts any.
func (r *Runner) connectToRun(ctx context.Context, address, replication string, run int64) (*pgx.Conn, error) {
	conn, err := r.connect(ctx, address, replication)
	if err != nil || run == 0 {
		return conn, err
	}
	server, err := queryIdentity(ctx, conn)
	if err == nil && server.Run != run {
		err = errOtherServer
	}
	if err != nil {
		CloseConn(conn)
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

// currentRun is the start time of the node's server, or 0 if the node is unknown or does not answer.
func (n *Node) currentRun() int64 {
	if n == nil || !n.isReachable() {
		return 0
	}
	return n.Identity.Run
}

// probedRun is currentRun of the node at an address, as of its latest look.
func (r *Runner) probedRun(address string) int64 {
	p := r.probeFor(address)
	if p == nil {
		return 0
	}
	n := p.snapshot()
	return n.currentRun()
}

// watcherServer is Options.Watched for the probe's node.
func (p *probe) watcherServer() (run int64, ambiguous bool) {
	if p.r.o.Watched == nil {
		return 0, false
	}
	return p.r.o.Watched(p.address)
}

// watcherMovedOn reports whether the watcher has gone on to another server than the probe's.
func (p *probe) watcherMovedOn() bool {
	run, ambiguous := p.watcherServer()
	return ambiguous || run != 0 && run != p.snapshot().Identity.Run
}
