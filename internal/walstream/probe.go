package walstream

import (
	"context"

	"github.com/lsnproxy/lsnproxy/backend"
)

// ProbeServer tests whether WAL could be streamed from a server if it were the leader and had the
// given number of followers. It opens a replication connection and closes it again, and returns the
// state Streaming on success. It returns an error if the server does not accept an ordinary
// connection.
func ProbeServer(ctx context.Context, address string, login backend.Login, followers int) (Status, error) {
	line, err := backend.OpenInternal(ctx, address, login)
	if err != nil {
		return Status{}, err
	}
	defer line.Close()
	if err := checkSpareWALSender(ctx, line, 0, followers); err != nil {
		return statusFromError(err, login.User), nil
	}
	c, err := openReplication(ctx, address, login, defaultLimits.senderTimeout)
	if err != nil {
		return statusFromError(err, login.User), nil
	}
	c.close()
	return Status{State: Streaming}, nil
}
