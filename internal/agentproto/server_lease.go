package agentproto

import (
	"fmt"
	"time"
)

// A coordinator that gets no requests from the leader's agent publishes the lease as the
// application_name of its own session on that server, or on the followers if it cannot reach the leader.

// FormatServerLease returns the application_name for a lease that began when the server's clock
// showed the given time, in Unix microseconds.
func FormatServerLease(clock int64, length time.Duration) string {
	return fmt.Sprintf("lsnproxy-failover lease %d %d", clock, length.Microseconds())
}

// FormatFollowerLease is like FormatServerLease for a lease that is published on a follower. Its holder
// is the server whose postmaster started at the given time, in Unix microseconds.
func FormatFollowerLease(holder, clock int64, length time.Duration) string {
	return fmt.Sprintf("lsnproxy-failover to %d %d %d", holder, clock, length.Microseconds())
}

// LeaseReaderName is the application_name of an agent's session that looks for such a lease.
const LeaseReaderName = ApplicationName + " lease"

// LeaseHolderQuery returns the value that names a server in FormatFollowerLease.
const LeaseHolderQuery = "SELECT (EXTRACT(EPOCH FROM pg_postmaster_start_time()) * 1000000)::bigint"

// ServerLeaseQuery returns the age and the length of the server's newest lease, in microseconds, or no row.
var ServerLeaseQuery = fmt.Sprintf(leaseQuery, "lease")

// FollowerLeaseQuery returns the same query for a lease from FormatFollowerLease.
func FollowerLeaseQuery(holder int64) string {
	return fmt.Sprintf(leaseQuery, fmt.Sprint("to ", holder))
}

// Any role can choose its application_name, so only those count that could run a failover.
// pg_shdepend shows a grant on pg_promote in that session's database, which need not be the agent's.
const leaseQuery = `SELECT (EXTRACT(EPOCH FROM clock_timestamp()) * 1000000)::bigint - lease[1]::bigint, lease[2]::bigint
 FROM (SELECT regexp_match(application_name, '^lsnproxy-failover %s (\d{1,18}) (\d{1,12})$') AS lease
  FROM pg_stat_activity JOIN pg_roles AS r ON r.oid = usesysid
  WHERE r.rolreplication OR has_function_privilege(r.oid, 'pg_promote(boolean, integer)', 'EXECUTE')
   OR EXISTS (SELECT FROM pg_shdepend WHERE dbid = datid AND classid = 'pg_proc'::regclass
    AND objid = 'pg_promote(boolean, integer)'::regprocedure AND deptype = 'a' AND pg_has_role(r.oid, refobjid, 'USAGE'))) AS sessions
 WHERE lease IS NOT NULL ORDER BY 1 LIMIT 1`

// AgentRoleCondition is true for a row of pg_roles that could be an agent's. Any role can choose its
// application_name, so the coordinator publishes a lease only for the session of such a role.
const AgentRoleCondition = "(rolreplication OR rolsuper)"
