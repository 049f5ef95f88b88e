package walstream

import (
	"context"

	"github.com/lsnproxy/lsnproxy/backend"
)

// Probe is the result of testing whether WAL can be streamed from one server.
type Probe struct {
	Leader  bool
	Proxies int    // number of running proxies that monitor the server
	Status  Status // Streaming if the stream could connect
}

const probeQuery = `SELECT (NOT pg_is_in_recovery())::int, count(*) FROM pg_stat_activity WHERE starts_with(application_name, 'lsnproxy-watch')`

// ProbeServer connects to a server as the stream would if that server were a leader with the given
// number of followers, and disconnects again. It returns an error if the server does not accept an
// ordinary connection.
func ProbeServer(ctx context.Context, address string, login backend.Login, followers int) (Probe, error) {
	line, err := openLine(ctx, address, login)
	if err != nil {
		return Probe{}, err
	}
	defer line.Close()
	row, err := queryNumbers(ctx, line, probeQuery, 2)
	if err != nil {
		return Probe{}, err
	}
	probe := Probe{Leader: row[0] == 1, Proxies: int(row[1]), Status: Status{State: Streaming}}
	if err = checkSenders(ctx, line, 0, followers); err == nil {
		var c *connection
		if c, err = openReplication(ctx, address, login, defaultLimits.senderTimeout); err == nil {
			c.close()
		}
	}
	if err != nil {
		probe.Status = statusOf(err, login.User)
	}
	return probe, nil
}
