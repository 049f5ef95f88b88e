package backend

import (
	"errors"
	"net"
	"strings"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/lsnproxy/lsnproxy/internal/auth"
	"github.com/lsnproxy/lsnproxy/internal/servers"
	"github.com/lsnproxy/lsnproxy/internal/sqlstate"
	"github.com/lsnproxy/lsnproxy/wire"
)

// Unavailable reports whether an error from Dial means that the server is unreachable or is not
// accepting connections at the moment, rather than that it rejected this login.
func Unavailable(err error) bool {
	if Keyless(err) {
		return false
	}
	var pg *pgconn.PgError
	if !errors.As(err, &pg) {
		return true
	}
	switch pg.Code {
	case sqlstate.AdminShutdown, sqlstate.CrashShutdown, sqlstate.CannotConnectNow, // shutting down, crashed or starting up
		sqlstate.InsufficientResources, // the server cannot fork a process
		sqlstate.TooManyConnections:    // connection limit of the server, role or database
		return true
	}
	return false
}

// Full reports whether an error from Dial means that the connection limit of the server, role or
// database is reached.
func Full(err error) bool {
	pg, ok := errors.AsType[*pgconn.PgError](err)
	return ok && pg.Code == sqlstate.TooManyConnections
}

// Keyless reports whether an error from Dial means that the proxy has no credential that matches
// the password hash stored on the server. The server has not seen a failed login.
func Keyless(err error) bool { return errors.Is(err, auth.ErrNoKeys) }

// ErrWrongServer is wrapped by the errors for which WrongServer is true.
var ErrWrongServer = servers.ErrWrongServer

// WrongServer reports whether err means that Login.Verify has refused the server. Unavailable is
// also true for such an error.
func WrongServer(err error) bool { return errors.Is(err, servers.ErrWrongServer) }

// Verdict describes a login that the server rejected. It returns the authentication method that the
// server required (as in Conn.Demanded), and whether authentication succeeded. If it did, the login
// was rejected for another reason.
func Verdict(err error) (demanded auth.Method, proved bool) { return servers.AuthOutcome(err) }

// Refused reports whether err is an error response from the server.
func Refused(err error) bool {
	_, refused := errors.AsType[*pgconn.PgError](err)
	return refused
}

// ErrorOf converts an error from Dial to the error that is sent to the client. An error from the
// server keeps its SQLSTATE and text.
func ErrorOf(err error) *wire.Error {
	if pg, ok := errors.AsType[*pgconn.PgError](err); ok {
		return &wire.Error{Severity: "FATAL", Code: pg.Code, Message: pg.Message, Detail: pg.Detail, Hint: pg.Hint}
	}
	if Keyless(err) {
		return &wire.Error{
			Severity: "FATAL", Code: sqlstate.InvalidPassword, Message: "the password was changed after this session logged in",
			Hint: "Connect again.",
		}
	}
	return &wire.Error{Severity: "FATAL", Code: sqlstate.UnableToConnect, Message: "could not connect to the server", Detail: innermostErrorText(err)}
}

// NotInSearchPath reports whether err says that an object that belongs in a schema does not exist,
// so that another search path might help.
func NotInSearchPath(err error) bool {
	e, ok := errors.AsType[*pgconn.PgError](err)
	switch {
	case !ok:
		return false
	case e.Code == sqlstate.UndefinedFunction:
		return true
	case e.Code == sqlstate.UndefinedTable, e.Code == sqlstate.UndefinedObject && (e.File == "parse_type.c" || e.File == "namespace.c"):
		return !strings.Contains(e.Message, ".") // a qualified name does not depend on the path
	}
	// as for %TYPE; input functions raise this code too, but in other files
	return e.Code == sqlstate.SyntaxError && strings.Contains(e.Where, "PL/pgSQL") && (e.File == "scan.l" || strings.HasPrefix(e.File, "pl_"))
}

// innermostErrorText returns the text of the innermost error. The wrapping errors contain the server's
// address, which clients need not see. If several addresses failed, it uses the last error.
func innermostErrorText(err error) string {
	for {
		var dns *net.DNSError
		var inner error
		switch x := err.(type) {
		case *net.DNSError:
			dns = x
		case interface{ Unwrap() error }:
			inner = x.Unwrap()
		case interface{ Unwrap() []error }:
			if all := x.Unwrap(); len(all) > 0 {
				inner = all[len(all)-1]
			}
		}
		if dns != nil {
			return dns.Err
		}
		if inner == nil {
			return err.Error()
		}
		err = inner
	}
}
