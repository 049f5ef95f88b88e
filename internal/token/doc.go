// Package token records what a session has written and read, and waits until the WAL positions of those accesses are known.
// Package memory has its rules; a Tracker applies them to the running cluster.
//
// After a write, the session's token becomes the leader's WAL insert LSN. The proxy fetches it with
// a function call that starts after the commit was acknowledged. Only the insert LSN is correct for
// every value of synchronous_commit, and only that moment is correct for every protocol. The call
// is sent together with the batch if the batch is known to leave the session idle and cannot start
// COPY FROM STDIN; otherwise it is sent after the response. At a WAL page boundary PostgreSQL
// reports an LSN after the page header, which no follower reaches until the next record is written;
// lsn.Normalize corrects that. The client receives the token just before ReadyForQuery.
//
// If lsnproxy.delivery is lazy or off, there is no call. The session records when the commit was
// acknowledged, and later takes the LSN from the first health check of the leader that began after
// that time. The cluster snapshot also keeps the health checks of former leaders for this purpose.
package token
