// Package session serves the proxy's clients. It speaks the PostgreSQL protocol with each client, sends each
// request to the leader or to a follower over a pooled server connection, and relays the response. A read runs on
// a follower only if that follower has replayed the WAL that the read's consistency level requires.
//
// A [Server] accepts clients and owns one session for each of them. Package route classifies statements,
// readplan decides where and when a read runs, txn has the state of a transaction, exchange matches responses to messages,
// lagwatch samples the nodes, pool owns the server connections, and login authenticates clients.
//
// # The parts of a session
//
// A session decides where a batch runs, when a transaction moves, and what follows a failure. The rest is done by its parts,
// each of which is a package with its own state:
//
//   - For the whole session: clientsettings.State, prepared.Set, txn.Txn, token.Tracker, variable.Policies, held.State,
//     checkout.Source and wait.Waiter.
//   - Only while it is active (requestState), each using the earlier ones: frontend.Conn, reuse.Guard, checkout.Checkout,
//     request.Request, outbound.Queue, relay.Relay and cursor.Buffer.
//
// A part lists the others that it uses in a struct Deps, which connectRequestState fills. What it needs of the session itself
// is an interface Session, which type host implements.
//
// # Terms
//
//   - batch: one request, that is, the messages that a client sends before it waits for a response. It is a Query,
//     a FunctionCall, or extended-protocol messages up to a Sync or Flush.
//   - step: one message of a batch, or one message that the proxy adds. Steps wait in a queue for their responses.
//   - cycle: one run of a batch on a server, up to the last ReadyForQuery.
//   - internal query: a query that the proxy runs for itself. The client does not see the result.
//   - token: the WAL position that covers what a session has written and read.
//   - level: the consistency level of a read, which says what a follower must have replayed.
//   - placement: the choice of the node that serves a read.
//   - simple read: a batch of one statement that is known to do nothing but read.
//   - shortcut: the path on which the event loop serves a simple read without starting a task.
//   - speculative read: a read on the shortcut that is sent before the leader has reported its latest commit. Its
//     response is forwarded only if the follower turns out to have had that commit.
//   - held connection: the server connection that a session has acquired and not yet released.
//   - pin: a reason to hold a connection beyond the transaction, such as LISTEN or a temporary table.
//   - home connection: the leader connection whose process ID the client received at login.
//   - settings sync: the commands that give a pooled connection the session's settings.
//   - parse context: the settings that affect how a statement is parsed. Sessions share a prepared statement only
//     if their parse contexts are equal.
//   - deferred transaction: a transaction that has not begun on any server. It is optimistic if its reads may run outside it.
//   - record: what it takes to begin a transaction again on another server.
//   - unresolved statement: a statement that ran before the catalog could tell what session state it creates.
//   - variable: one of the proxy's own settings, such as lsnproxy.consistency.
//
// # Life cycle of a session
//
// Server.acceptClient assigns a new client to the event loop that has the fewest. The session stays on that loop.
// Its first task runs the login. After that the session is idle: it has no task and no buffers, and holds no
// server connection unless it is pinned or in a transaction.
//
// When the client sends data, the loop calls session.Try, which attempts the shortcut. If the shortcut does not
// apply, the loop starts a task in session.Run. The task calls serveNextBatch until no input is left, and then
// enterIdleState. The state that only an active request needs is in a requestState, which the loop pools.
//
// session.close ends the session when the client disconnects, after a FATAL error, or at shutdown. During a
// take-over, handOver first passes the client's socket and the session's state to the new process.
//
// # A login
//
//  1. handleLogin has package handshake read a load balancer's PROXY protocol header and the startup packet, and negotiate TLS and the
//     protocol version. A cancel request ends here.
//  2. Package login authenticates the client.
//  3. admitClient sends console and replication clients to serveConsole and serveReplication. For other clients it
//     calls startSession, which does the remaining steps.
//  4. Source.SetLogin records which server connections the session may use.
//  5. greeting.Resolver has a server check the client's startup settings, and gets the parameters that the
//     server reports. Both results are cached.
//  6. Checkout.AssignHome picks a home connection if the pool has room. Server.registerSession applies the client limits
//     of the database and the role, and creates the cancel key.
//  7. appendLoginResponse builds the messages from AuthenticationOk to ReadyForQuery.
//
// # A read
//
//  1. Request.Read reads the batch and classifies its statements. dispatchBatch chooses its policy, and calls serveRead
//     if a follower may run it.
//  2. chooseNodeForAttempt follows a readplan.Plan, which waits for a follower that has replayed the required position, or
//     falls back as the policy says.
//  3. acquireConnForRead acquires a connection. verifyReplayLSN confirms the position for that connection, because the
//     follower may have restarted since it was sampled.
//  4. connsetup.SyncSettings schedules the settings sync, and a reset if the connection may hold another session's state.
//  5. runBatch prepares the statements that the connection lacks and queues the messages. Relay.Run sends them and
//     forwards the response, which it holds back until the first row.
//  6. If the follower refuses the read or the connection is lost while the response is held back,
//     prepareReadRetry prepares another attempt from step 2.
//  7. finishBatch records the read (recordRead) and releases the connection.
//
// The shortcut does the same for a simple read when nothing needs waiting or preparing: readShortcutRequest,
// tryAcquireConn, sendShortcutRequest, and forwardShortcutResponse when the server responds. If one of them cannot
// proceed, a task continues the read from that point in resumeShortcut.
//
// # A write
//
//  1. dispatchBatch calls serveWrite for a batch that no follower may run. Later batches of the same transaction go
//     through serveOnHeldConn.
//  2. acquireLeaderConnForBatch waits until the leader shows what the session has read on followers (Tracker.AwaitLeader).
//     It then acquires a connection under the write lease (Checkout.AcquireLeader) and calls connsetup.SyncSettings.
//  3. runBatch sends the batch. If the batch is known to commit and the token is delivered inline,
//     queueFollowUpQueries appends a call for the leader's insert LSN.
//  4. finishBatch calls updateToken, which makes that LSN the session's token. If the LSN is not fetched,
//     Tracker.RecordWrite records the time of the commit, and Tracker.Resolve later uses the next sample of the leader.
//  5. writeTokenAndReadyForQuery sends the token and ReadyForQuery.
//  6. keepOrReleaseConn releases the connection unless the session is in a transaction or pinned.
//
// # Invariants
//
//   - A read's response reaches the client only if the follower had replayed the required position when it ran the
//     read. The exceptions are the stale fallback, which a policy or a read-only database selects, and
//     Options.IgnorePositions.
//   - A write that the proxy has received in full is sent, even if its client is gone.
//   - A commit is recorded before the client learns of it.
//   - A batch that may have committed is never sent again. If its connection is lost, the client gets SQLSTATE 08007.
//   - With Options.SyncCommits, a commit whose wait for the synchronous standbys was cancelled also gets 08007.
//   - A read is retried only while no part of its response has reached the client.
//   - A statement never runs with another session's settings: if the settings sync fails, the statement does not run.
//   - A connection whose state is in doubt is discarded, not released.
//   - A transaction whose connection is lost stays failed until the client ends it.
//   - The epoch and the write lease are checked before a batch is sent to the leader, and again when its response
//     arrives (mayContinueOnLeader).
//   - The shortcut never waits and handles no errors. A feature that adds work to reads must keep those reads off
//     the shortcut (see shortcutEligible) and add a case to TestShortcutChangesNothing.
//
// # Concurrency
//
// A session and its loopState are used only on their event loop, and need no locks. Other goroutines reach a
// session through postToLoop. State that several loops share (Server, database, prepared.Registry) uses mutexes or
// atomics. Methods that wait for every loop, such as [Server.Stat] and [Server.List], must not be called on a loop.
//
// # Files
//
//   - server*.go: the Server, its configuration and policies, pause, cutover, shutdown, and the WAL stream.
//   - session*.go: the session type, the dispatch and completion of a batch, the write path, lost writes, timeouts,
//     termination and panics.
//   - login*.go: the steps of a login, and the link to package login.
//   - read*.go: following a plan, queueing, retries, the shortcut, speculative reads, dry runs, and read-only sessions.
//   - write_*.go: the write lease, recording and acknowledging commits, and cancelled commits.
//   - conn_*.go: checking pins; lost, terminated and abandoned server connections; pool modes.
//   - txn_*.go: deferred, failed and lost transactions, moving one to another server, rewritten tables, and exported snapshots.
//   - settings.go: when to query a session's settings.
//   - variables.go: SET and SHOW of the proxy's variables, and hints.
//   - catalog_*.go: the state of each database, unresolved statements, and DDL through other proxies.
//   - cancel_*.go: cancel requests, pg_cancel_backend and pg_terminate_backend, and clients that disconnect.
//   - node_*.go: nodes that are removed, shut down, stop responding, are unreachable, or whose address reaches
//     another server.
//   - takeover_*.go: handing clients over to a new process.
//   - queries.go: statistics per statement, the slow-query log, and blocked statements.
//   - stats_*.go: counters, traffic statistics, the client list, and logging.
//   - console.go, replication.go: console clients and replication connections.
//
// Tests are named after the subject that they test, and also cover the parts. The equivalence tests compare the proxy with a direct
// connection, the consistency tests check recorded histories, and the failover tests change the leader.
package session
