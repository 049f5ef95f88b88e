package proxy

import (
	"fmt"

	"github.com/lsnproxy/lsnproxy/backend"
)

// The health checks leave this query out, because DROP SUBSCRIPTION can lock the catalog while it waits for the publisher.
const asyncSubscriptionsQuery = `SELECT quote_ident(subname), datname FROM pg_subscription JOIN pg_database AS d ON d.oid = subdbid
 WHERE lower(subsynccommit) NOT IN ('on', 'true', 'yes', '1', 'remote_apply') ORDER BY 2, 1`

// checkSubscriptions warns of each subscription that confirms changes to its publisher before a follower has them.
func (s *serverCheck) checkSubscriptions(line *backend.Line) {
	if s.config.Failover.Durability != "sync" || !s.health.Leader {
		return
	}
	rows, err := s.query(line, asyncSubscriptionsQuery)
	if err != nil { // the proxy itself needs no access to this catalog
		s.findings = append(s.findings, finding{problem: "the check of subscriptions failed: " + err.Error()})
	}
	for _, row := range rows {
		s.findings = append(s.findings, finding{
			problem: fmt.Sprintf("a failover can lose the changes of subscription %s in database %q, because its commits do not wait until a follower has flushed them", row[0], row[1]),
			fix:     formatFixInstructions("Run this in that database:", "ALTER SUBSCRIPTION "+row[0]+" SET (synchronous_commit = on);"),
		})
	}
}
