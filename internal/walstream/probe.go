package walstream

import (
	"context"

	"github.com/lsnproxy/lsnproxy/backend"
)

// Probe is what one server says about streaming from it.
type Probe struct {
	Leader  bool
	Proxies int    // running proxies that monitor it
	Status  Status // Streaming if the stream could connect
}

const probeQuery = `SELECT (NOT pg_is_in_recovery())::int, count(*) FROM pg_stat_activity WHERE starts_with(application_name, 'lsnproxy-watch')`

// ProbeServer connects to a server as the stream would if that server were the leader of so many followers, and
// disconnects again. It returns an error if the server does not accept an ordinary connection.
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
