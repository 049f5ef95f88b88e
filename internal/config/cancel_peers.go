package config

import (
	"fmt"
	"slices"
	"strings"
)

func (c *Config) checkCancelPeers(problems *Problems) {
	if len(c.CancelPeers) > 0 && c.Cluster.Bind != "" {
		// A second copy of a request could cancel the client's next statement.
		problems.add("cancel_peers", "cannot be used with cluster.bind: the proxies of a cluster already forward cancel requests")
	}
	for i, peer := range c.CancelPeers {
		key := fmt.Sprintf("cancel_peers[%d]", i)
		switch err := CheckAddress(peer, 1); {
		case err != nil:
			problems.add(key, "%v", err)
		case strings.HasPrefix(peer, "/"):
			problems.add(key, "want a TCP address, not %q", peer)
		case slices.Contains(c.CancelPeers[:i], peer):
			problems.add(key, "%s is listed twice", peer)
		}
	}
}
