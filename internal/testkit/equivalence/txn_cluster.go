package equivalence

import (
	"context"
	"errors"
	"net"
	"time"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/lsnproxy/lsnproxy/internal/testkit/oracle"
)

// patience is how long a client waits for a response while replay is paused, before replay resumes. A
// transaction that cannot leave its follower waits for it, and would otherwise fail after leader_wait.
// No response may depend on this time: if the machine is slow, the scene merely has less lag.
const patience = 100 * time.Millisecond

// Cluster plays scenes from [GenerateTransactions] on a leader and through a proxy. It knows the proxy
// only as a client does. It is not safe for concurrent use.
type Cluster struct {
	leader, proxy string
	admin, probe  *pgconn.PgConn // to the leader and to the proxy
	replay        *oracle.Replay
	paused        bool
	settled       bool // the proxy has read from a follower since the last pause or reset
	migrated      bool // the schema is not the initial one
}

// Connect connects to the database postgres at the given addresses. The servers must trust all users.
func Connect(ctx context.Context, leader string, followers []string, proxy string) (c *Cluster, err error) {
	c = &Cluster{leader: leader, proxy: proxy, migrated: true}
	if c.replay, err = oracle.ConnectReplay(ctx, leader, followers); err != nil {
		return nil, err
	}
	if c.admin, err = pgconn.Connect(ctx, "postgres://postgres@"+leader+"/postgres?sslmode=disable"); err == nil {
		c.probe, err = pgconn.Connect(ctx, "postgres://postgres@"+proxy+"/postgres?sslmode=disable")
	}
	if err != nil {
		c.Close(ctx)
		return nil, err
	}
	return c, nil
}

// Close closes the connections.
func (c *Cluster) Close(ctx context.Context) {
	c.replay.Close(ctx)
	for _, conn := range []*pgconn.PgConn{c.admin, c.probe} {
		if conn != nil {
			_ = conn.Close(ctx)
		}
	}
}

// reset restores the initial state. It leaves a snapshot open on the leader, so that no row of the scene is
// pruned. Replay of that would conflict with the snapshots on followers.
func (c *Cluster) reset(ctx context.Context) error {
	sql := txnRowsSQL
	if c.migrated {
		sql = txnSchemaSQL + sql
	}
	c.migrated, c.settled = false, false
	return c.admin.Exec(ctx, "rollback; begin;"+sql+"commit; begin isolation level repeatable read; select 1").Close()
}

func (c *Cluster) pause(ctx context.Context) error {
	if c.paused {
		return nil
	}
	c.paused, c.settled = true, false
	return c.replay.Stop(ctx)
}

func (c *Cluster) resume(ctx context.Context) error {
	c.paused = false
	return c.replay.Resume(ctx)
}

// settle resumes replay, and waits until the proxy begins transactions on a follower.
func (c *Cluster) settle(ctx context.Context) error {
	if c.settled {
		return nil
	}
	if err := c.resume(ctx); err != nil {
		return err
	}
	c.settled = true
	return oracle.Poll(ctx, "a transaction on a follower", func() (bool, error) {
		var onFollower bool
		for _, sql := range []string{"begin isolation level repeatable read, read only", "select tx.on_follower(), tx.stable_total()", "commit"} {
			results, err := c.probe.Exec(ctx, sql).ReadAll()
			if err != nil {
				return false, err
			}
			for _, row := range results[0].Rows {
				onFollower = string(row[0]) == "t"
			}
		}
		return onFollower, nil
	})
}

// proxyTarget is the Target for one run through the proxy.
type proxyTarget struct {
	*Cluster
	ctx context.Context
	err error // from the events
}

func (p *proxyTarget) Start(e Event) {
	switch {
	case p.err != nil:
	case e == Pause:
		p.err = p.pause(p.ctx)
	case e == Resume:
		p.err = p.settle(p.ctx)
	}
}

func (p *proxyTarget) Dial() (net.Conn, error) {
	conn, err := server(p.proxy).Dial()
	if err != nil {
		return nil, err
	}
	return impatientConn{conn, p}, nil
}

// impatientConn resumes replay if a read takes longer than patience.
type impatientConn struct {
	net.Conn
	target *proxyTarget
}

func (c impatientConn) Read(b []byte) (int, error) {
	p := c.target
	if !p.paused {
		return c.Conn.Read(b)
	}
	resumed := make(chan error, 1)
	timer := time.AfterFunc(patience, func() { resumed <- p.resume(p.ctx) })
	n, err := c.Conn.Read(b)
	if !timer.Stop() {
		p.err = errors.Join(p.err, <-resumed)
	}
	return n, err
}
