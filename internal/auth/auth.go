package auth

import (
	"errors"
	"fmt"
	"io"
	"log/slog"
)

// Method is an authentication method, named as in pg_hba.conf.
type Method string

// The authentication methods.
const (
	Auto     Method = "auto" // chosen by the kind of the role's password hash
	SCRAM    Method = "scram-sha-256"
	MD5      Method = "md5"
	Password Method = "password" // a cleartext password
	Cert     Method = "cert"
	Peer     Method = "peer" // the system user at the other end of a Unix socket
	Trust    Method = "trust"
	Reject   Method = "reject"
)

var (
	// ErrInvalidProof means that the client's SCRAM proof is wrong. The caller reports it to the
	// client as "password authentication failed for user" with the role's name and SQLSTATE 28P01.
	ErrInvalidProof = errors.New("password authentication failed")

	// ErrNoKeys means that a Secret cannot log in to a server: it has neither a password nor the
	// hash or SCRAM keys that the server asks for.
	ErrNoKeys = errors.New("no password or key that matches the server's password hash")
)

// Error is a failed SCRAM exchange, with the SQLSTATE, message and detail that PostgreSQL reports
// for it.
type Error struct{ Code, Message, Detail string }

func (e *Error) Error() string {
	if e.Detail == "" {
		return e.Message
	}
	return e.Message + ": " + e.Detail
}

// sealed hides a value inside a closure, where package fmt cannot print it. fmt does print
// unexported fields, and follows pointers in them if the verb is wrong.
type sealed[T any] func() *T

func newRedacted[T any](value *T) sealed[T] { return func() *T { return value } }

// redacted is embedded in every type that holds a secret. It makes the value print, log and marshal
// as "***".
type redacted struct{}

func (redacted) String() string               { return "***" }
func (redacted) GoString() string             { return "***" }
func (redacted) Format(f fmt.State, _ rune)   { _, _ = io.WriteString(f, "***") }
func (redacted) LogValue() slog.Value         { return slog.StringValue("***") }
func (redacted) MarshalJSON() ([]byte, error) { return []byte(`"***"`), nil }
func (redacted) MarshalText() ([]byte, error) { return []byte("***"), nil }
