package servers

import (
	"errors"
	"strconv"
	"time"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/lsnproxy/lsnproxy/internal/sqlstate"
)

// HealthCheckLockTimeout returns the lock_timeout for a connection whose queries must be answered within the
// given time. Any query can wait for a lock on a catalog, and that must not look like a failure of the server.
func HealthCheckLockTimeout(limit time.Duration) string {
	return strconv.FormatInt((limit / 3).Milliseconds(), 10)
}

// IsLockTimeout reports whether a query has failed because of lock_timeout.
func IsLockTimeout(err error) bool {
	refused, ok := errors.AsType[*pgconn.PgError](err)
	return ok && refused.Code == sqlstate.LockNotAvailable
}
