package history

import (
	"fmt"
	"time"
)

// Kind is the type of operation that an Event records.
type Kind uint8

// The kinds of event. Insert, Update and Delete change one of the session's own rows. The last kind
// increments a shared row.
const (
	Read Kind = iota
	Insert
	Update
	Delete
	Increment
)

func (k Kind) String() string {
	return [...]string{"read", "insert", "update", "delete", "bump"}[k]
}

// Protocol is the way in which a session sends a write and the reads that follow it.
type Protocol uint8

// The protocols that a session chooses from.
const (
	Simple      Protocol = iota // one Query per statement, autocommit
	Extended                    // Parse, Bind, Execute on the unnamed statement, Sync, autocommit
	Prepared                    // Bind, Execute on a named statement, Sync, autocommit
	Transaction                 // BEGIN, writes, COMMIT or ROLLBACK, then a read outside
	ReadOnly                    // a write, then reads in BEGIN READ ONLY
	Pipelined                   // a write and reads, each with its own Sync, sent at once
	Multi                       // several statements in one Query
	protocolCount
)

func (p Protocol) String() string {
	return [...]string{"simple", "extended", "prepared", "transaction", "read-only", "pipelined", "multi"}[p]
}

// SendMode is the sequence of protocol messages that sends a single statement.
type SendMode uint8

// The send modes.
const (
	Query   SendMode = iota // a Query message
	Unnamed                 // Parse, Bind, Describe, Execute with the unnamed statement
	Named                   // Bind, Describe, Execute of a previously prepared statement
)

func (w SendMode) String() string {
	return [...]string{"query", "unnamed", "named"}[w]
}

// Outcome is the result of a write, as far as the session knows it.
type Outcome uint8

// The outcomes. Later reads must see only acknowledged writes, and no read may see a failed write.
const (
	Acked   Outcome = iota // the response and ReadyForQuery arrived
	Failed                 // rejected or rolled back
	Unknown                // the connection was lost, or the server reported an unknown outcome
)

func (o Outcome) String() string {
	return [...]string{"acknowledged", "failed", "unknown"}[o]
}

// Key identifies a row. Owner is the only session that writes the row, or 0 for a row that all
// sessions share.
type Key struct{ Owner, N int }

func (k Key) String() string {
	if k.Owner == 0 {
		return fmt.Sprintf("shared row %d", k.N)
	}
	return fmt.Sprintf("own row %d", k.N)
}

// WriteID identifies a write to a shared row by the session and that session's write count. The
// zero WriteID stands for the row's initial value.
type WriteID struct {
	Session int
	N       int64
}

// Event is one write, or one row seen by one read.
type Event struct {
	Session  int
	Kind     Kind
	Protocol Protocol
	Mode     SendMode
	Key      Key

	// Version is the version written or read. Version 0 is the state before any write, in which own
	// rows are absent and shared rows exist.
	Version int64
	// Absent means that the write deleted the row, or that the read found no row. Such a read has
	// no version.
	Absent bool
	// WriteID identifies the write to a shared row that the event made or read.
	WriteID WriteID

	Outcome Outcome // always Acked for a read; failed reads are not recorded
	// Start and End are the times of the request and the response, since the start of the run. For
	// a read in a transaction, Start is the start of the transaction.
	Start, End time.Duration
	Address    string // address that the request was sent to
	Node       string // node that served the read, if the session sent NodeQuery
	Token      string // session token reported with the response to a write, if any
}

// String describes e in one line.
func (e Event) String() string {
	value := fmt.Sprintf("version %d", e.Version)
	if e.Absent {
		value = "no row"
		if e.Kind != Read {
			value = fmt.Sprintf("version %d (no row)", e.Version)
		}
	}
	if e.WriteID != (WriteID{}) {
		value += fmt.Sprintf(" of session %d's write %d", e.WriteID.Session, e.WriteID.N)
	}
	line := fmt.Sprintf("session %d %s %s by %s/%s: %s, %s, sent %v, answered %v",
		e.Session, e.Kind, e.Key, e.Protocol, e.Mode, value, e.Outcome, e.Start, e.End)
	if e.Address != "" {
		line += ", through " + e.Address
	}
	if e.Node != "" {
		line += ", served by " + e.Node
	}
	return line
}
