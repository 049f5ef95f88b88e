package failover

// HealthCheckQueries returns the read-only queries that a Runner runs on every node, so that a
// caller can test whether a role may run them.
func HealthCheckQueries() []string { return []string{receiverQuery, positionQuery} }
