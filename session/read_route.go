package session

import (
	"cmp"
	"fmt"
	"strings"
	"time"

	"github.com/lsnproxy/lsnproxy/internal/clientsettings"
	"github.com/lsnproxy/lsnproxy/internal/placement"
	"github.com/lsnproxy/lsnproxy/lsn"
	"github.com/lsnproxy/lsnproxy/route"
	"github.com/lsnproxy/lsnproxy/topology"
)

// routeDecision records where a statement ran and why.
type routeDecision struct {
	node      int
	onLeader  bool
	why       placement.Why
	reason    route.Reason
	level     placement.Level
	soleProxy bool // at consistency level auto, the leader was not queried because this is the only proxy

	// The remaining fields are set for reads, and shown by SHOW lsnproxy.route.
	requiredPos lsn.Position
	waited      time.Duration
	view        *topology.View // the cluster snapshot from which the node was chosen

	cause *route.Cause // why the statement cannot run on a follower; nil for a read
}

// summary returns the value of lsnproxy.node: which node served the previous statement, and
// why.
func (r *routeDecision) summary(current *topology.View) string {
	if r.why == placement.WhyNotRouted {
		return r.why.String()
	}
	role := "follower"
	if r.onLeader {
		role = "leader"
	}
	return current.Nodes[r.node].Address + " " + role + ": " + r.why.String() + "; statement: " + r.reason.String() + describeMissingCatalog(r.why, r.reason)
}

// details returns the value of lsnproxy.route: how the previous statement was routed, one item
// per line.
func (r *routeDecision) details(current *topology.View, settings *clientsettings.State) string {
	if r.why == placement.WhyNotRouted {
		return r.why.String()
	}
	v := cmp.Or(r.view, current)
	var b strings.Builder
	line := func(name, format string, args ...any) {
		fmt.Fprintf(&b, name+": "+format+"\n", args...)
	}
	line("statement", "%v", r.reason)
	if c := r.cause; c != nil && c.Text != r.reason.String() {
		line("cause", "%s", settings.Sanitize(c.Text))
		if c.Remedy != "" {
			line("remedy", "%s", settings.Sanitize(c.Remedy))
		}
	}
	line("level", "%s", r.describeConsistencyLevel())
	if need := r.requiredPos; !need.IsZero() {
		line("needed", "%v", v.Token(need))
	}
	if r.waited > 0 {
		line("waited", "%v", r.waited.Round(time.Microsecond))
	}
	line("served by", "%s", r.summary(current))
	for i := range v.Nodes {
		n := &v.Nodes[i]
		line("node", "%s %v %v at %v, %s", n.Address, n.Role, n.State, n.Position, describeLag(n))
	}
	return strings.TrimSuffix(b.String(), "\n")
}

// describeConsistencyLevel returns the name of the read's consistency level. For the level "auto" it adds how the
// required WAL position was found.
func (r *routeDecision) describeConsistencyLevel() string {
	switch {
	case r.level != placement.LevelAuto || r.requiredPos.IsZero() || r.why == placement.WhyTablesChanged:
		return r.level.String()
	case r.soleProxy:
		return "auto, from known commits because this proxy is alone"
	default:
		return "auto, from a new sample of the leader"
	}
}

// describeLag describes a node's replication lag.
func describeLag(n *topology.Node) string {
	switch {
	case n.Role == topology.RoleLeader:
		return "no lag"
	case n.LagBytes == topology.LagBytesUnknown:
		return "lag unknown"
	case n.Lag == topology.LagUnknown:
		return fmt.Sprintf("%d bytes behind, time lag unknown", n.LagBytes)
	default:
		return fmt.Sprintf("%d bytes and %v behind", n.LagBytes, n.Lag.Round(time.Microsecond))
	}
}

// describeMissingCatalog returns a note that is appended to the value of lsnproxy.node if a statement ran on
// the leader because the catalog was missing or incomplete. It returns "" for other statements.
func describeMissingCatalog(why placement.Why, reason route.Reason) string {
	switch {
	case why == placement.WhyNoCatalog:
		return " (the proxy was loading the catalog, as it does after a start and after DDL)"
	case reason == route.ReasonUnknownRelation, reason == route.ReasonUnknownFunction:
		return " (not in the proxy's catalog, which takes a moment to load after a start and after DDL)"
	}
	return ""
}
