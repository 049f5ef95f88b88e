package servers

import (
	"bytes"
	"encoding/binary"
	"strings"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/lsnproxy/lsnproxy/internal/sqlstate"
)

// responsePrefix is how a server begins. One that cannot make a process for the connection, for want of
// memory or of a process, says so in the form of the protocol's version 2
// (report_fork_failure_to_client in postmaster.c): an E and a text.
type responsePrefix []byte

// maxResponsePrefix is how much of it is remembered.
const maxResponsePrefix = 256

func (h *responsePrefix) add(b []byte) {
	if len(*h) < maxResponsePrefix {
		*h = append(*h, b[:min(len(b), maxResponsePrefix-len(*h))]...)
	}
}

// forkFailure gives what was said in that form, as an error that names the want of resources;
// nil: nothing. As a length, no text is one that a message may have.
func (h responsePrefix) forkFailure() *pgconn.PgError {
	if len(h) < 5 || h[0] != 'E' || binary.BigEndian.Uint32(h[1:]) <= maxLoginBytes {
		return nil
	}
	text, _, _ := bytes.Cut(h[1:], []byte("\n"))
	return &pgconn.PgError{Severity: "FATAL", Code: sqlstate.InsufficientResources, Message: strings.ToValidUTF8(string(text), "?")}
}
