package servers

import (
	"bytes"
	"encoding/binary"
	"strings"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/lsnproxy/lsnproxy/internal/sqlstate"
)

// responsePrefix holds the first bytes that a server sent. A server that cannot fork a process for
// the connection reports that in the format of protocol version 2, an "E" followed by text
// (report_fork_failure_to_client in postmaster.c).
type responsePrefix []byte

// maxResponsePrefix is the number of bytes that a responsePrefix keeps.
const maxResponsePrefix = 256

func (h *responsePrefix) add(b []byte) {
	if len(*h) < maxResponsePrefix {
		*h = append(*h, b[:min(len(b), maxResponsePrefix-len(*h))]...)
	}
}

// forkFailure returns the error that the server sent in the format of protocol version 2, with the
// SQLSTATE insufficient_resources, or nil if it sent none. That format can be told from version 3
// because four bytes of its text, read as a length, exceed maxLoginBytes.
func (h responsePrefix) forkFailure() *pgconn.PgError {
	if len(h) < 5 || h[0] != 'E' || binary.BigEndian.Uint32(h[1:]) <= maxLoginBytes {
		return nil
	}
	text, _, _ := bytes.Cut(h[1:], []byte("\n"))
	return &pgconn.PgError{Severity: "FATAL", Code: sqlstate.InsufficientResources, Message: strings.ToValidUTF8(string(text), "?")}
}
