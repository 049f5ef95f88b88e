// Package sessionstate defines the form in which a session passes from the old proxy process to the
// new one in a take-over. It does no I/O.
//
// The old process fills in a [State] between two transactions and calls [State.Encode]. The new
// process gives the bytes to its [Decoder]. If that fails, the client stays in the old process.
//
// # Invariants
//
//   - The other process may be an older or a newer release. So empty fields are omitted, and a state
//     with an unknown field is refused. Fields can therefore be added freely, but changing the meaning
//     of one requires a new version.
//   - Names, values and statements may hold any bytes, because they are in the client's or the
//     database's encoding.
//   - A decoded State has a process ID, a cancel key, a user, a database and settings.
//
// # Files
//
//   - state.go, tokens.go: what a session hands over
//   - format.go, byte_string.go: the JSON form and its validation
//   - encode.go, decode.go: the conversions between the two
package sessionstate

import (
	"net/netip"
	"time"

	"github.com/lsnproxy/lsnproxy/backend"
	"github.com/lsnproxy/lsnproxy/internal/auth"
	"github.com/lsnproxy/lsnproxy/internal/variable"
	"github.com/lsnproxy/lsnproxy/wire"
)

// State is a session between transactions.
type State struct {
	PID         uint32 // the process ID sent to the client in BackendKeyData
	CancelKey   string
	ConnectedAt time.Time

	User, Database string
	DBName         string       // the database's name on the servers, if Database is an alias
	ClientUser     string       // the user name that the client sent, if the configuration replaces it with User
	Params         []wire.Param // startup parameters of the session's server connections
	Triggers       bool         // the database has login triggers
	Secret         auth.Carried // credentials for logging in to the servers

	ReadOnlyEndpoint bool                  // the client connected to the read-only listener
	ProxiedAddr      netip.AddrPort        // the client's address, if a load balancer conveyed it
	Variables        []variable.Assignment // lsnproxy.* settings from the client's startup packet

	Tokens   Tokens
	DDLCount uint64 // number of schema changes that the sending process has seen in the database

	// Settings must not be nil. Its fields AtParse and NeedsRole are not encoded.
	Settings       *backend.Settings
	ReportedParams map[string]string // parameter values that were reported to the client
	Statements     []Statement

	// Input holds the bytes that were read from the client but not yet processed. It begins at a
	// message boundary and may end anywhere.
	Input []byte
}

// Statement is a prepared statement.
type Statement struct {
	Name             string            // empty for the unnamed statement
	Body             []byte            // the Parse message after the statement name
	ParseContext     string            // what the meaning of the text depends on; opaque to this package
	Settings         *backend.Settings // the settings at the Parse; may be nil
	ResultType       *string           // the result type when the statement was first prepared; nil if unknown
	ParamDescription *string           // the server's ParameterDescription; nil if unknown
	Outdated         bool              // the schema has changed since the statement was prepared
}
