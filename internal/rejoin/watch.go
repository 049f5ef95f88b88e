package rejoin

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/lsnproxy/lsnproxy/internal/pgops"
)

// A checkpoint, a rewind or a base backup may take any time, so none of them can have a deadline.
// Instead, a second connection checks the leader during the whole rejoin. TCP timeouts end a single
// connection that is broken while the others work.

// leaderTimeout is how long the leader may take to accept a connection or to answer a check.
const leaderTimeout = 5 * time.Second

// errLeaderLost means that the leader stopped answering or is no longer a leader.
var errLeaderLost = errors.New("lost the connection to the leader")

// networkTimeouts are the defaults for PostgreSQL's client programs.
var networkTimeouts = pgops.Conninfo{
	{Name: "connect_timeout", Value: "5"},
	{Name: "keepalives_idle", Value: "5"},
	{Name: "keepalives_interval", Value: "2"},
	{Name: "keepalives_count", Value: "5"},
	{Name: "tcp_user_timeout", Value: "15000"},
}

// watchLeader returns a context that is canceled with errLeaderLost if the leader fails a check,
// and a function that ends the checks.
func watchLeader(ctx context.Context, info pgops.Conninfo) (context.Context, func(), error) {
	conn, err := connect(ctx, info, "")
	if err != nil {
		return nil, nil, err
	}
	ctx, cancel := context.WithCancelCause(ctx)
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		defer pgops.CloseConn(conn)
		for {
			select {
			case <-ctx.Done():
				return
			case <-time.After(250 * time.Millisecond):
			}
			if err := checkStillLeader(ctx, conn); err != nil {
				cancel(err)
			}
		}
	}()
	return ctx, func() { cancel(nil); <-ended }, nil
}

// checkStillLeader returns errLeaderLost unless the connection answers in time. A server cannot
// become a follower without a restart, which closes the connection.
func checkStillLeader(ctx context.Context, conn *pgx.Conn) error {
	ctx, cancel := context.WithTimeout(ctx, leaderTimeout)
	defer cancel()
	if err := conn.Ping(ctx); err != nil {
		return fmt.Errorf("%w: %s", errLeaderLost, err.Error())
	}
	return nil
}

// addCancelCause adds to err the reason why ctx was canceled, if it was.
func addCancelCause(ctx context.Context, err error) error {
	if cause := context.Cause(ctx); err != nil && cause != nil && !errors.Is(err, cause) {
		return fmt.Errorf("%w: %s", cause, err.Error())
	}
	return err
}
