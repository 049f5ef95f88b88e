package session

import (
	"bytes"
	"net"
	"slices"

	"github.com/lsnproxy/lsnproxy/internal/readplan"
	"github.com/lsnproxy/lsnproxy/internal/sqlstate"
	"github.com/lsnproxy/lsnproxy/internal/wait"
	"github.com/lsnproxy/lsnproxy/lagwatch"
	"github.com/lsnproxy/lsnproxy/topology"
	"github.com/lsnproxy/lsnproxy/wire"
)

// The read-only endpoint is a listener on which every database is read-only
// (read_only_database.go). A driver that uses target_session_attrs sees the endpoint as a standby,
// because in_hot_standby is reported as on at login. Some drivers run SHOW transaction_read_only or
// SELECT pg_is_in_recovery() instead; those queries run on a follower.

// ServeReadOnly is like Serve, but clients that connect through this listener use only followers.
func (s *Server) ServeReadOnly(ln net.Listener) error { return s.serve(ln, true) }

// effectivePolicy returns the session's policy for a user in a database under the configuration o.
func (s *session) effectivePolicy(o *activeConfig, database, user string) Policy {
	p := o.policyFor(database, user)
	p.ReadOnly = p.ReadOnly || s.readOnlyEndpoint
	return p
}

// requireFollowerAtLogin refuses a client of the read-only endpoint if no follower is usable, so
// that a driver with several hosts tries the next one. It waits only for nodes whose state is not
// known yet.
func (s *session) requireFollowerAtLogin() error {
	if !s.readOnlyEndpoint {
		return nil
	}
	isDecided := func(v *topology.View) bool {
		return readplan.HasAnyFollower(v, 0) || !slices.ContainsFunc(v.Nodes, func(n topology.Node) bool { return n.State == topology.Unknown })
	}
	s.waiter.ForView(lagwatch.Need{Followers: true, Node: noNode}, isDecided, wait.After(s.srv.options().LeaderWait))
	if readplan.HasAnyFollower(s.srv.board.View(), 0) {
		return nil
	}
	return s.addClusterStateToError(&wire.Error{Code: sqlstate.CannotConnectNow, Message: "no follower is available for the read-only endpoint"})
}

// withInHotStandbyOn returns a copy of the ParameterStatus messages sent at login, with in_hot_standby
// changed to on.
func withInHotStandbyOn(messages []byte) []byte {
	return bytes.Replace(messages, wire.AppendParameterStatus(nil, "in_hot_standby", "off"), wire.AppendParameterStatus(nil, "in_hot_standby", "on"), 1)
}
