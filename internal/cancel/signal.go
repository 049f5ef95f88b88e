package cancel

import (
	"bytes"
	"encoding/binary"
	"encoding/hex"
	"strconv"

	"github.com/lsnproxy/lsnproxy/internal/sqlstate"
	"github.com/lsnproxy/lsnproxy/route"
	"github.com/lsnproxy/lsnproxy/wire"
)

// The server cannot deliver pg_cancel_backend or pg_terminate_backend to a client whose process ID
// belongs to no server process. A cancel also cannot reach a client of another proxy whose
// statement is running in a different process. The proxy delivers the signal to such a client
// itself, if the calling statement is a simple call whose target is known before it runs (a
// route.SignalCall).
//
// The proxy first queries the caller's connection for the privileges that pg_signal_backend checks
// (storage/ipc/signalfuncs.c). The statement then runs unchanged, so the server checks EXECUTE on
// the function and chooses the result's format. For a process ID that does not exist, the server
// sends a warning and the value false. The proxy drops the warning and changes the value to true.

// PIDOwner describes the client that received a process ID at login.
type PIDOwner struct {
	Role          string // the role of the client's server connections
	HasProcess    bool   // the ID belongs to a real server process that is assigned to the client
	RunsElsewhere bool   // the client has a request in progress, but not in its assigned server process
}

// Call is a pg_cancel_backend or pg_terminate_backend call whose target client the server
// cannot reach. The proxy signals that client itself after the call has run.
type Call struct {
	route.SignalCall
	Owner   PIDOwner
	IsLocal bool // the target is a client of this process
	Due     bool // the call's result shows that the proxy must now signal the target client
}

// ProcessResultRow reads the boolean result of pg_cancel_backend or pg_terminate_backend from a DataRow,
// and decides whether the proxy must signal the target client. If that client has no server
// process, the expected result is false, which ProcessResultRow changes to true. A result of true then
// means that an unrelated process has the same ID, so the client is not signalled.
func (r *Call) ProcessResultRow(msg []byte) {
	body := wire.Body(msg)
	if len(body) != 7 { // one column with one byte
		return
	}
	switch value := &body[6]; {
	case r.Owner.HasProcess:
		r.Due = *value == 't' || *value == 1
	case *value == 'f':
		*value, r.Due = 't', true
	case *value == 0:
		*value, r.Due = 1, true
	}
}

// IsMissingProcessWarning reports whether a notice is the server's warning that the process does not exist.
func (r *Call) IsMissingProcessWarning(msg []byte) bool {
	return !r.Owner.HasProcess && string(wire.Field(msg, 'R')) == "pg_signal_backend"
}

// PrivilegeQuery returns SQL that checks whether the current user may signal a backend of the
// given role. The query returns "allowed", "denied", or "superuser" if only a superuser may do so.
func PrivilegeQuery(role string) string {
	return `SELECT CASE WHEN target.rolsuper AND NOT caller.rolsuper THEN 'superuser'
 WHEN pg_catalog.pg_has_role(target.oid, 'USAGE') OR pg_catalog.pg_has_role('pg_signal_backend', 'USAGE') THEN 'allowed' ELSE 'denied' END
 FROM pg_catalog.pg_roles target, pg_catalog.pg_roles caller WHERE caller.rolname OPERATOR(pg_catalog.=) CURRENT_USER
 AND target.rolname OPERATOR(pg_catalog.=) pg_catalog.convert_from(pg_catalog.decode('` + hex.EncodeToString([]byte(role)) + `', 'hex'), pg_catalog.getdatabaseencoding())`
}

// DeniedError returns the error for a caller that PrivilegeQuery has not allowed.
func DeniedError(terminate, needsSuperuser bool) *wire.Error {
	e := &wire.Error{
		Code: sqlstate.InsufficientPrivilege, Message: "permission denied to cancel query",
		Detail: `The caller needs the privileges of the client's role or of the role "pg_signal_backend".`,
	}
	if terminate {
		e.Message = "permission denied to terminate process"
	}
	if needsSuperuser {
		e.Detail = "The client is a superuser, so the caller must be one too."
	}
	return e
}

// ParsePIDFromBind parses the only parameter of a Bind message as a process ID. It returns 0 if the message
// does not have exactly one parameter that is a valid ID.
func ParsePIDFromBind(bind []byte) uint32 {
	_, rest, _ := wire.CString(bind)
	_, rest, _ = wire.CString(rest)
	rest, isBinary := bytes.CutPrefix(rest, []byte{0, 1, 0, 1})
	if !isBinary {
		var ok bool
		if rest, ok = bytes.CutPrefix(rest, []byte{0, 1, 0, 0}); !ok {
			if rest, ok = bytes.CutPrefix(rest, []byte{0, 0}); !ok {
				return 0
			}
		}
	}
	rest, isSingle := bytes.CutPrefix(rest, []byte{0, 1})
	if !isSingle || len(rest) < 4 || int64(binary.BigEndian.Uint32(rest)) > int64(len(rest)-4) {
		return 0
	}
	switch value := rest[4 : 4+binary.BigEndian.Uint32(rest)]; {
	case !isBinary:
		if pid, err := strconv.ParseUint(string(value), 10, 31); err == nil {
			return uint32(pid)
		}
	case len(value) == 4 && value[0] < 0x80:
		return binary.BigEndian.Uint32(value)
	case len(value) == 2 && value[0] < 0x80:
		return uint32(binary.BigEndian.Uint16(value))
	}
	return 0
}
