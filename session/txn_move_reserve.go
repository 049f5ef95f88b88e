package session

import "time"

// maxWaitToMove is how long a transaction waits for a leader connection for a statement that may also run on its
// follower. It outlasts an ordinary queue, and ends a thread's wait for its own connections.
const maxWaitToMove = time.Second
