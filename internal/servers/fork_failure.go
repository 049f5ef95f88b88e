package servers

import (
	"bytes"
	"encoding/binary"
	"strings"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/lsnproxy/lsnproxy/internal/sqlstate"
)

// responsePrefix holds the first bytes that a server sent. They are kept because a server that
// cannot fork a process for the connection reports the error in the format of protocol version 2,
// an "E" followed by text (report_fork_failure_to_client in postmaster.c).
type responsePrefix []byte

// maxResponsePrefix is the number of bytes that a responsePrefix keeps.
const maxResponsePrefix = 256

func (h *responsePrefix) appendUpToLimit(b []byte) {
	if len(*h) < maxResponsePrefix {
		*h = append(*h, b[:min(len(b), maxResponsePrefix-len(*h))]...)
	}
}

// parseForkFailureError returns the error that a server sends when it cannot fork a backend, with the
// SQLSTATE insufficient_resources, or nil if the server sent no such error. The error has the
// format of protocol version 2. It is recognized by the first four bytes of its text, which would
// be an impossibly large message length in version 3.
func (h responsePrefix) parseForkFailureError() *pgconn.PgError {
	if len(h) < 5 || h[0] != 'E' || binary.BigEndian.Uint32(h[1:]) <= maxLoginBytes {
		return nil
	}
	text, _, _ := bytes.Cut(h[1:], []byte("\n"))
	return &pgconn.PgError{Severity: "FATAL", Code: sqlstate.InsufficientResources, Message: strings.ToValidUTF8(string(text), "?")}
}
