// Package checkout acquires pooled connections for a session: with its credentials, preferably its home connection, and on the
// leader only under the write lease. It waits while there is no leader. Which node a read uses is up to package readplan.
package checkout
