package failover

import (
	"context"
	"io"
	"net"
	"syscall"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgconn"
)

// A leader that restarts during a repoint must get its synchronous standby back before it counts as stalled.
func TestRepointIsRetriedSoonAfterALostConnection(t *testing.T) {
	const stalledAfter = stalledTimeouts * 3 * time.Second // with the default timeout
	for err, want := range map[error]bool{
		io.ErrUnexpectedEOF:                                          true,
		&net.OpError{Err: syscall.ECONNREFUSED}:                      true,
		&pgconn.PgError{SeverityUnlocalized: "FATAL", Code: "57P03"}: true,
		&pgconn.PgError{SeverityUnlocalized: "ERROR", Code: "42501"}: false,
		&net.OpError{Err: context.DeadlineExceeded}:                  false,
	} {
		if delay := failedActionRetryDelay(RepointNode, describeFailedAction(err)); (delay < stalledAfter/2) != want {
			t.Errorf("%v: retried after %v", err, delay)
		}
	}
}
