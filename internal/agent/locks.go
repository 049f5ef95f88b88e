package agent

import (
	"errors"
	"regexp"
	"slices"
	"time"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/lsnproxy/lsnproxy/internal/pgproc"
	"github.com/lsnproxy/lsnproxy/internal/servers"
	"github.com/lsnproxy/lsnproxy/internal/sqlstate"
)

// A server in recovery keeps the locks of a crashed leader's unfinished transactions, until it gets the WAL that
// ends them. With a lock on a catalog it answers no new connection, so only its process titles show the cause.

var waitingClientTitle = regexp.MustCompile(`[)\]] [^(\[]+ waiting[ \x00]*$`)

// isStuckOnLock reports whether a client waits for a lock, while the server receives no WAL that could release it.
func isStuckOnLock(postmaster int) bool {
	waits := func(child int) bool { return waitingClientTitle.MatchString(pgproc.ReadTitle(child)) }
	return !pgproc.IsStreaming(postmaster) && slices.ContainsFunc(pgproc.ListChildren(postmaster), waits)
}

// wasRecentlyStuckOnLock looks at the server again. With a lock_timeout, each client waits only briefly, so an earlier look counts too.
func (r *repairer) wasRecentlyStuckOnLock() bool {
	if isStuckOnLock(r.situation.server.pid) {
		r.stuckAt = time.Now()
	}
	return time.Since(r.stuckAt) < r.situation.timeout
}

// mayComeFromLockedLogins reports whether a login may have waited for a lock, or found all connections taken by others that do.
func mayComeFromLockedLogins(err error) bool {
	refusal, refused := errors.AsType[*pgconn.PgError](err)
	return isTimeout(err) || servers.IsLockTimeout(err) || refused && refusal.Code == sqlstate.TooManyConnections
}
