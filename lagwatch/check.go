package lagwatch

import (
	"context"
	"errors"
)

// ServerCheck is what CheckServer found out about a server.
type ServerCheck struct {
	Leader bool
	System uint64 // system identifier, which all servers of a cluster share
}

// CheckServer connects to the server at address as a Watcher with the options o would, and runs one
// health check. It returns an error if the Watcher could not use the server. It writes nothing, and
// running proxies do not count its connection as another proxy.
func CheckServer(ctx context.Context, address string, o Options) (ServerCheck, error) {
	o = o.withDefaults()
	conn, err := dial(ctx, address, &o, nil)
	if err != nil {
		return ServerCheck{}, err
	}
	defer conn.close()
	s, err := conn.prepareHealthCheck()
	if err == nil {
		err = conn.runHealthCheck(&s, nil)
	}
	if err == nil && s.unsupported != "" {
		err = errors.New(s.unsupported)
	}
	return ServerCheck{Leader: s.leader, System: s.system}, err
}
