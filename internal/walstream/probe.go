package walstream

import (
	"context"

	"github.com/lsnproxy/lsnproxy/backend"
)

// ProbeServer connects to a server as the stream would if that server were a leader with the given
// number of followers, and disconnects again. The status is Streaming if the stream
// could connect. ProbeServer returns an error if the server does not accept an ordinary connection.
func ProbeServer(ctx context.Context, address string, login backend.Login, followers int) (Status, error) {
	line, err := openQueryConn(ctx, address, login)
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
