package pgops

import (
	"net"
	"strings"
)

// catchUpSuffix adds a second host, which does not exist, to the primary_conninfo of a follower that
// streams from another follower only for the duration of a failover. It distinguishes that follower
// from a cascading one that an operator has set up, and so must not be repointed.
const catchUpSuffix = "," + DetachedDir + "/catch-up"

// WithCatchUpSource is like WithAddress, and also marks the address as temporary.
func (c Conninfo) WithCatchUpSource(address string) (Conninfo, error) {
	host, port, err := net.SplitHostPort(address)
	if err != nil {
		return nil, err
	}
	return c.WithHost(host+catchUpSuffix, port), nil
}

// CatchUpSource returns the address that was set by WithCatchUpSource, or "".
func (c Conninfo) CatchUpSource() string {
	host, ok := strings.CutSuffix(c.Get("host"), catchUpSuffix)
	if !ok {
		return ""
	}
	return net.JoinHostPort(host, c.Get("port"))
}
