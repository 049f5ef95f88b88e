package agentproto

import (
	"fmt"
	"time"
)

// A coordinator that gets no requests from the leader's agent publishes the lease as the
// application_name of its own session on that server.

// FormatServerLease returns the application_name for a lease that began when the server's clock
// showed the given time, in Unix microseconds.
func FormatServerLease(clock int64, length time.Duration) string {
	return fmt.Sprintf("lsnproxy-failover lease %d %d", clock, length.Microseconds())
}

// ServerLeaseQuery returns the age and the length of the newest such lease, in microseconds, or no
// row. Any role can choose its application_name, so only those count that could run a failover.
const ServerLeaseQuery = `SELECT (EXTRACT(EPOCH FROM clock_timestamp()) * 1000000)::bigint - lease[1]::bigint, lease[2]::bigint
 FROM (SELECT regexp_match(application_name, '^lsnproxy-failover lease (\d{1,18}) (\d{1,12})$') AS lease
  FROM pg_stat_activity JOIN pg_roles AS r ON r.oid = usesysid
  WHERE r.rolreplication OR has_function_privilege(r.oid, 'pg_promote(boolean, integer)', 'EXECUTE')) AS sessions
 WHERE lease IS NOT NULL ORDER BY 1 LIMIT 1`
