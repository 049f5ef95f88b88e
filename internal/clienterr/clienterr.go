// Package clienterr holds the errors that packages login and session share, and converts a failure
// to get a server connection into the error that the client receives.
//
// The error values are shared by all sessions and must not be modified.
package clienterr

import (
	"errors"

	"github.com/lsnproxy/lsnproxy/backend"
	"github.com/lsnproxy/lsnproxy/internal/auth"
	"github.com/lsnproxy/lsnproxy/internal/sqlstate"
	"github.com/lsnproxy/lsnproxy/pool"
	"github.com/lsnproxy/lsnproxy/wire"
)

var (
	// ErrShutdown ends a session because the proxy is shutting down.
	ErrShutdown = errors.New("the proxy is shutting down")

	// ErrDisconnect ends a session without a message to the client, which has disconnected or must be disconnected.
	ErrDisconnect = errors.New("session ended")

	// ErrLeaderChanged means that a node is no longer the leader, or that this proxy may no longer write to it.
	ErrLeaderChanged = errors.New("the leader was replaced")

	// ErrUnexpectedResponse means that a server's response does not have the form that the proxy expects.
	ErrUnexpectedResponse = errors.New("unexpected response from the server")

	// ErrCanceled is PostgreSQL's error for a statement that a cancel request interrupted.
	ErrCanceled = &wire.Error{Code: sqlstate.QueryCanceled, Message: "canceling statement due to user request"}

	// ErrInternal ends a session after a panic in the proxy.
	ErrInternal = &wire.Error{
		Severity: "FATAL", Code: sqlstate.InternalError, Message: "terminating connection due to an internal error in lsnproxy",
		Detail: "A statement that was in progress may or may not have taken effect.", Hint: "See the proxy's log.",
	}
)

// CredentialLostError means that the leader refuses new connections for an established session,
// for example because the role's password has changed.
type CredentialLostError struct{ Cause error }

func (e *CredentialLostError) Error() string { return e.Cause.Error() }
func (e *CredentialLostError) Unwrap() error { return e.Cause }

// IsCredentialLost reports whether err is or wraps a CredentialLostError. Such an error ends the session.
func IsCredentialLost(err error) bool {
	_, lost := errors.AsType[*CredentialLostError](err)
	return lost
}

// IsLoginRefused reports whether err means that a running server does not accept a login.
func IsLoginRefused(err error) bool {
	return backend.Keyless(err) || backend.Refused(err) && !backend.Unavailable(err)
}

// IsUnreachable reports whether err means that the server is unavailable. It is false for the
// pool's own errors, such as a timeout while waiting for a free connection.
func IsUnreachable(err error) bool {
	return !errors.Is(err, pool.ErrTimeout) && !errors.Is(err, pool.ErrInterrupted) &&
		!errors.Is(err, pool.ErrAlternative) && !errors.Is(err, pool.ErrClosed) && backend.Unavailable(err)
}

// FromConnect converts a failure to get a server connection into the error for the client: a
// *wire.Error, or ErrShutdown if the pool is closed.
func FromConnect(err error) error {
	severity := "ERROR"
	if IsCredentialLost(err) {
		severity = "FATAL"
	}
	var e *wire.Error
	switch {
	case errors.As(err, &e):
		return e
	case errors.Is(err, pool.ErrFallbackTimeout):
		return &wire.Error{
			Code: sqlstate.TooManyConnections, Message: "no server connection became free in time",
			Detail: "No follower could serve this read, and other such reads hold their whole share of the leader's connections.",
			Hint:   "Run lsnproxy status to check the followers, or raise pool.size or pool.fallback_share.",
		}
	case errors.Is(err, pool.ErrTimeout) && !backend.Full(err):
		return &wire.Error{
			Code: sqlstate.TooManyConnections, Message: "no server connection became free in time",
			Hint: "All connections for this database and user are in use. Raise pool.size or pool.wait, or keep transactions shorter.",
		}
	case errors.Is(err, auth.ErrNoKeys):
		return &wire.Error{
			Severity: severity, Code: sqlstate.InvalidPassword, Message: "the proxy has no password that the server accepts for this user",
			Detail: "The password was changed after the session logged in, or the client was not asked for one.",
			Hint:   "Reconnect. If that does not help, configure the password in the proxy (users).",
		}
	case errors.Is(err, pool.ErrInterrupted):
		return ErrCanceled
	case errors.Is(err, pool.ErrClosed):
		return ErrShutdown
	}
	e = backend.ErrorOf(err)
	e.Severity = severity
	return e
}

// AsNonFatal returns err as an error message for the client, and reports whether the session
// can continue after that error.
func AsNonFatal(err error) (*wire.Error, bool) {
	e, ok := errors.AsType[*wire.Error](err)
	return e, ok && e.Severity != "FATAL"
}
