package pgops

import (
	"strings"

	"github.com/jackc/pgx/v5/pgconn"
)

// IsTransientRefusal reports whether a server's error is a lack of resources such as WAL senders
// (class 53), or an operator's intervention (class 57).
func IsTransientRefusal(e *pgconn.PgError) bool {
	return strings.HasPrefix(e.Code, "53") || strings.HasPrefix(e.Code, "57")
}
