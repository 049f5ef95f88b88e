// Package auth holds what a proof of identity is made of, as PostgreSQL makes it:
// verifiers of passwords, both sides of SCRAM, md5, the rules that choose a
// method, and what opens servers in a role's name. It does no I/O.
package auth

import (
	"errors"
	"fmt"
	"io"
	"log/slog"
)

// Method is a way to prove who one is, named as in pg_hba.conf.
type Method string

// The methods.
const (
	Auto     Method = "auto" // what the role's verifier asks for
	SCRAM    Method = "scram-sha-256"
	MD5      Method = "md5"
	Password Method = "password" // in clear
	Cert     Method = "cert"
	Peer     Method = "peer" // the system user at the other end of a Unix socket
	Trust    Method = "trust"
	Reject   Method = "reject"
)

var (
	// ErrInvalidProof says that the client does not know the password. What the client is
	// told names the role: "password authentication failed for user", 28P01.
	ErrInvalidProof = errors.New("password authentication failed")

	// ErrNoKeys says that nothing known opens this server: there is no key for the
	// salt that it names, and no password.
	ErrNoKeys = errors.New("no key for the password that the server has")
)

// Error is a refusal with the fields that PostgreSQL gives it.
type Error struct{ Code, Message, Detail string }

func (e *Error) Error() string {
	if e.Detail == "" {
		return e.Message
	}
	return e.Message + ": " + e.Detail
}

// sealed hides a value in a function. fmt looks into fields that are not exported, and
// prints what a pointer there points to if the verb is a wrong one; never into these.
type sealed[T any] func() *T

func seal[T any](value *T) sealed[T] { return func() *T { return value } }

// redacted is embedded by all that holds a secret: it is "***" in every form.
type redacted struct{}

func (redacted) String() string               { return "***" }
func (redacted) GoString() string             { return "***" }
func (redacted) Format(f fmt.State, _ rune)   { _, _ = io.WriteString(f, "***") }
func (redacted) LogValue() slog.Value         { return slog.StringValue("***") }
func (redacted) MarshalJSON() ([]byte, error) { return []byte(`"***"`), nil }
func (redacted) MarshalText() ([]byte, error) { return []byte("***"), nil }
