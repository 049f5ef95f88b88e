package proxy

import (
	"encoding/json"
	"fmt"
	"strings"

	"github.com/lsnproxy/lsnproxy/backend"
	"github.com/lsnproxy/lsnproxy/failover"
)

// readLogicalSlots reads the server's logical replication slots, if the proxies may change the leader.
func (s *serverCheck) readLogicalSlots(line *backend.Line) {
	if s.config.Failover.Mode != failover.Promote {
		return
	}
	row, err := s.queryRow(line, failover.LogicalSlotsQuery, 1)
	if err == nil {
		err = json.Unmarshal([]byte(row[0]), &s.slots)
	}
	if err != nil {
		s.recordTestError("the check of replication slots", err)
	}
}

// checkLogicalSlots returns a warning for each follower that lacks some of a leader's logical slots.
func checkLogicalSlots(checks []*serverCheck) (all []finding) {
	for _, leader := range checks {
		for _, follower := range checks {
			if leader.outcome != serverUsable || follower.outcome != serverUsable || !leader.health.Leader || follower.health.Leader {
				continue
			}
			if missing := failover.MissingSlots(leader.slots, follower.slots); len(missing) > 0 {
				all = append(all, finding{
					problem: fmt.Sprintf("a leader change to %s would lose these logical replication slots: %s", follower.address, strings.Join(missing, ", ")),
					fix:     formatFixInstructions("To keep them: " + failover.SlotLossAdvice + "."),
				})
			}
		}
	}
	return all
}
