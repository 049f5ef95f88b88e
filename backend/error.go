package backend

import (
	"errors"
	"net"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/lsnproxy/lsnproxy/internal/auth"
	"github.com/lsnproxy/lsnproxy/internal/servers"
	"github.com/lsnproxy/lsnproxy/internal/sqlstate"
	"github.com/lsnproxy/lsnproxy/wire"
)

// Unavailable reports whether a failed Dial means that the server cannot be
// reached or does not take connections just now, as opposed to a refusal of
// this login.
func Unavailable(err error) bool {
	if Keyless(err) {
		return false
	}
	var pg *pgconn.PgError
	if !errors.As(err, &pg) {
		return true
	}
	switch pg.Code {
	case sqlstate.AdminShutdown, sqlstate.CrashShutdown, sqlstate.CannotConnectNow, // going down, crashed, starting up or going down
		sqlstate.InsufficientResources, // it cannot make a process
		sqlstate.TooManyConnections:    // no connection is left, for anybody or for this user or database
		return true
	}
	return false
}

// Full reports whether a failed Dial means that no connection is left, on the server or for
// this user or database.
func Full(err error) bool {
	pg, ok := errors.AsType[*pgconn.PgError](err)
	return ok && pg.Code == sqlstate.TooManyConnections
}

// Keyless reports whether a failed Dial means that the role's secret has no key for what the
// server keeps of its password. The server has seen no failed login.
func Keyless(err error) bool { return errors.Is(err, auth.ErrNoKeys) }

// WrongServer reports whether Login.Verify has refused the server. Such a failure is also Unavailable.
func WrongServer(err error) bool { return errors.Is(err, servers.ErrWrongServer) }

// Verdict tells what a server that refuses a login had demanded of the role, as in Conn, and
// whether it was satisfied with that, and refuses for another reason.
func Verdict(err error) (demanded auth.Method, proved bool) { return servers.Verdict(err) }

// Refused reports whether an error is the server's own answer.
func Refused(err error) bool {
	_, refused := errors.AsType[*pgconn.PgError](err)
	return refused
}

// ErrorOf turns the error of a failed Dial into what the client is told: the
// server's own words where it had any.
func ErrorOf(err error) *wire.Error {
	var pg *pgconn.PgError
	if errors.As(err, &pg) {
		return &wire.Error{Severity: "FATAL", Code: pg.Code, Message: pg.Message, Detail: pg.Detail, Hint: pg.Hint}
	}
	if Keyless(err) {
		return &wire.Error{
			Severity: "FATAL", Code: sqlstate.InvalidPassword, Message: "the password was changed after this session logged in",
			Hint: "Connect again.",
		}
	}
	return &wire.Error{Severity: "FATAL", Code: sqlstate.UnableToConnect, Message: "could not connect to the server", Detail: rootCause(err)}
}

// rootCause is the innermost error's text. What is wrapped around it names the
// server's address, which a client need not see. Of the errors of several
// addresses it is that of the last.
func rootCause(err error) string {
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
