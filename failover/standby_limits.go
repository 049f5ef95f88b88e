package failover

import (
	"fmt"
	"strings"

	"github.com/lsnproxy/lsnproxy/internal/pgops"
)

// PostgreSQL pauses a follower's replay when the leader starts with a higher max_connections, or a similar
// limit. Resuming that replay, or promoting the follower, shuts it down.

// standbyLimits holds a server's values of pgops.StandbyLimits.
type standbyLimits [len(pgops.StandbyLimits)]int32

// formatLimitsExpression returns the SQL expression for a server's standbyLimits.
func formatLimitsExpression() string {
	var all []string
	for _, l := range pgops.StandbyLimits {
		all = append(all, "current_setting('"+l.Name+"')::int")
	}
	return "ARRAY[" + strings.Join(all, ", ") + "]"
}

// explainLimitPause says which limit has paused the follower's replay, or returns "".
func (in *Input) explainLimitPause(n *Node) string {
	leader := in.findLatestLeader()
	if !n.Held || leader == nil {
		return ""
	}
	for i, l := range pgops.StandbyLimits {
		if n.limits[i] < leader.limits[i] {
			return fmt.Sprintf("has paused its replay, and its %s is %d where the leader's is %d", l.Name, n.limits[i], leader.limits[i])
		}
	}
	return ""
}
