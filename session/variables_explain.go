package session

// EXPLAIN (LSNPROXY) is sent as a plain EXPLAIN to the node where the statement itself would run.
// So the statement is routed, prepared, described and checked as usual, in any protocol and format,
// but is not executed. The proxy replaces only the result rows.
