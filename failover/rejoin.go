package failover

import "github.com/lsnproxy/lsnproxy/internal/rejoin"

// Rejoin holds the options for turning a former leader, or a follower that has diverged or fallen
// too far behind, into a follower of the current leader. Its methods Run, Follow and Start work on
// files, so they must run on the server's host as the server's operating system user.
type Rejoin = rejoin.Rejoin
