package route

import (
	"bytes"
	"strings"
)

// Kind is the category of a query string, which determines how a session handles it.
type Kind uint8

// The kinds of query strings. The zero value, Write, is the safe default.
const (
	Write         Kind = iota // runs on the leader: it writes, or is not provably a read
	Read                      // may run on a follower
	Empty                     // no statement: only white space, comments and semicolons
	Begin                     // begins a transaction that may write
	BeginReadOnly             // begins a transaction that a follower accepts
	Commit                    // COMMIT or END, perhaps AND CHAIN
	Rollback                  // ROLLBACK or ABORT of the transaction, perhaps AND CHAIN
	Own                       // SHOW lsnproxy.<Name> as the only statement, which the proxy answers
)

func (k Kind) String() string {
	return [...]string{
		"write", "read", "empty", "begin", "begin read only", "commit", "rollback", "own",
	}[k]
}

// Reason says why a statement has its Kind.
type Reason uint8

// The reasons for a statement's classification. For a statement that runs on the leader, the reason
// names the first construct that is not provably a read, or the one after it if that is set_config.
const (
	ReasonUnreadable      Reason = iota // the statement is invalid or could not be parsed
	ReasonRead                          // the statement only reads
	ReasonEmpty                         // no statement
	ReasonTransaction                   // transaction control
	ReasonSavepoint                     // SAVEPOINT, RELEASE and ROLLBACK TO
	ReasonCursor                        // FETCH, MOVE, CLOSE, or DECLARE of a cursor for a read-only query
	ReasonOwn                           // SHOW of a proxy variable
	ReasonMultiple                      // several statements in one string
	ReasonDML                           // INSERT, UPDATE, DELETE, MERGE
	ReasonModifyingCTE                  // INSERT, UPDATE, DELETE or MERGE inside a query
	ReasonLocking                       // LOCK, advisory locks
	ReasonRowLocking                    // FOR UPDATE and the like
	ReasonSelectInto                    // SELECT INTO
	ReasonVolatile                      // calls a function that may write
	ReasonUnknownFunction               // calls a function that is not in the catalog
	ReasonNodeSpecific                  // the result or the action is specific to one server
	ReasonSessionState                  // reads or changes the state of the server session
	ReasonDynamic                       // calls a function that runs SQL or reads relations named in its arguments
	ReasonRelation                      // reads a relation that only the leader can read
	ReasonUnknownRelation               // reads a relation that is not in the catalog
	ReasonOperator                      // uses an operator that may write, or that is not in the catalog
	ReasonType                          // converts to or from a type whose conversion may write
	ReasonSetting                       // SET or RESET
	ReasonUtility                       // any other command
)

func (r Reason) String() string {
	return [...]string{
		"not understood", "reads only", "no statement", "transaction control", "savepoint", "cursor", "variable of the proxy",
		"several statements", "INSERT, UPDATE, DELETE or MERGE", "writes inside a query", "locks", "locks rows",
		"SELECT INTO", "volatile function", "unknown function", "differs from server to server",
		"session state", "runs SQL given as text", "relation to be read on the leader", "unknown relation",
		"volatile or unknown operator", "volatile conversion", "setting", "command",
	}[r]
}

// Pin is a set of reasons why a session must keep its server connection. Most are session state
// that cannot be moved to another connection.
type Pin uint16

// The pin reasons.
const (
	PinSetting   Pin = 1 << iota // a setting whose name or value cannot be determined; also setseed
	PinPrepared                  // PREPARE
	PinListen                    // LISTEN
	PinTemporary                 // a temporary table, view, sequence or function
	PinLock                      // an advisory lock held by the session
	PinCursor                    // DECLARE ... WITH HOLD
	PinLibrary                   // LOAD
	PinBackend                   // the session has opened a connection from inside the server (dblink)
	PinUnread                    // the statement could not be parsed, so it may have left any state
	PinMode                      // the pool mode keeps the connection, regardless of statements
	// PinSequence keeps the connection for the values of currval and lastval. Package session sets
	// it, if needed, after statements that may call nextval.
	PinSequence
	PinIdentity // the client has learned the server's process ID
	// the catalog has changed, so it is not yet known which session state a statement left
	PinDefinition

	PinNone Pin = 0
)

var pinNames = [...]string{
	"setting", "prepared statement", "listen", "temporary object", "advisory lock", "cursor with hold",
	"library", "backend", "statement not understood", "pool mode", "sequence", "process id", "definitions",
}

// PinCount is the number of pin reasons.
const PinCount = len(pinNames)

func (p Pin) String() string {
	var names []string
	for i, name := range pinNames {
		if p&(1<<i) != 0 {
			names = append(names, name)
		}
	}
	return strings.Join(names, ", ")
}

// Reset says which session state a statement removes. If a query string has several statements, it
// describes the one that removes the most.
type Reset uint8

// The kinds of reset, from narrowest to widest.
const (
	ResetNone          Reset = iota
	ResetSettings            // RESET of the setting in Class.Name, or RESET ALL if that is empty
	ResetDeallocate          // DEALLOCATE of the statement in Class.Name
	ResetDeallocateAll       // DEALLOCATE ALL, or several DEALLOCATE statements in one query string
	ResetDiscardAll          // DISCARD ALL
)

func (r Reset) String() string {
	return [...]string{"", "reset", "deallocate", "deallocate all", "discard all"}[r]
}

// Prepared says how a statement uses the prepared statements of the server session, which it refers
// to by their names on the server.
type Prepared uint8

// The ways in which a statement can use prepared statements. In a query string with several
// statements, any use is reported as PreparedAny.
const (
	PreparedNone       Prepared = iota
	PreparedEnds                // deallocates all prepared statements
	PreparedExecute             // EXECUTE of the statement in Class.Name
	PreparedDeallocate          // DEALLOCATE of the statement in Class.Name
	PreparedAny                 // creates or lists prepared statements, or uses unknown ones
)

func (p Prepared) String() string {
	return [...]string{"", "ends", "execute", "deallocate", "any"}[p]
}

// Savepoint says which savepoint command a statement is.
type Savepoint uint8

// The savepoint commands. Class.Name is the name of the savepoint.
const (
	// SavepointNone means that the statement is not a savepoint command, is invalid, or shares its
	// query string with other statements.
	SavepointNone     Savepoint = iota
	SavepointDefine             // SAVEPOINT
	SavepointRelease            // RELEASE
	SavepointRollback           // ROLLBACK TO
)

func (s Savepoint) String() string {
	return [...]string{"", "define", "release", "rollback"}[s]
}

// Class describes a query string: where it may run, and which session state it may use or change.
// When adding a field, also update the function Join, which combines two classes.
type Class struct {
	Kind   Kind
	Reason Reason
	Pin    Pin  // session state that the statement may create
	Frees  Pin  // existing session state that the statement may remove
	CopyIn bool // the statement may put the server into copy-in mode
	// the statement has no expression that could call a function, as with SHOW, LOCK and LISTEN
	Bare  bool
	Plain bool // BEGIN of a read-write transaction that asks for no isolation level above READ COMMITTED
	Opens bool // DECLARE of a cursor, or a call of a function that may open one
	// DEALLOCATE, DISCARD or CLOSE, which take a snapshot but read no table
	Releases bool
	Listen   bool // the query string has only LISTEN and UNLISTEN statements
	Chain    bool // COMMIT or ROLLBACK ... AND CHAIN
	Multi    bool // the query string has several statements
	Schema   bool // DDL that may change the Catalog
	Drop     bool // DDL that may remove objects from the Catalog, but changes no others
	Native   bool // the statement may define C functions
	// the statement changes a setting for the current transaction only: SET LOCAL, or
	// set_config(..., true) of a custom setting, the role or the search path
	Local bool
	// the statement is known to change client_encoding or one of ConstantSettings, even if only for the transaction
	Constants bool
	// the statement calls set_config with a name that is computed at run time
	SetsComputedName bool
	Reset            Reset
	// Sets lists the settings that the statement may change beyond the end of the transaction. The
	// names are in lower case, sorted and separated by spaces. The entry "all" (AllSettings) stands
	// for RESET ALL, and "?" (AnySetting) means that the list may be incomplete.
	Sets string
	// Resets lists the settings that the statement or its code may reset by name or with RESET ALL.
	// It has the form of Sets, and a reset that outlasts the transaction is listed there too. It leaves out
	// computed names, for which that is unknown, and names beyond maxObjectSettingsLen.
	Resets string
	// ScopedPin is the part of Pin that comes only from objects in private schemas, whose OIDs are in
	// PinSchemas, separated by spaces. It applies only if the session's role can use one of these
	// schemas. PinSequence says the same of Currval.
	ScopedPin  Pin
	PinSchemas string
	// Reads lists the custom settings that the statement reads: in lower case, sorted and separated
	// by spaces.
	Reads string
	// Empties names the database that must have no other connections: the target of DROP DATABASE
	// or ALTER DATABASE, or the template of CREATE DATABASE. For CREATE DATABASE, the field Copies
	// is true as well.
	Empties string
	Copies  bool
	// Owns lists the proxy variables that the statement sets, in order. Each is a zero byte
	// followed by name=value, without the prefix "lsnproxy.". The value is empty for DEFAULT and
	// RESET.
	Owns string
	// Defaults means that the statement may change the default settings of later sessions.
	Defaults bool
	// Signals means that the statement may cancel or terminate other sessions by their process IDs.
	Signals bool

	Prepared Prepared
	Currval  bool // the statement may call currval or lastval
	Timed    bool // a function or view that the statement uses may read the transaction's start time
	Nextval  bool // the statement may call nextval, perhaps through a default or a trigger; in a view or policy, that counts as UserCode
	// Unseen lists the relations that the statement uses and that a partial Catalog has not loaded,
	// each preceded by a zero byte. Such a statement may leave any session state.
	Unseen string

	// UserCode means that the statement may run code other than PostgreSQL's own: a function, a
	// trigger or a DO block. RunsUserCode also covers statements that could not be parsed.
	UserCode bool
	// Lasting means that the statement may leave state in the server process that no reset removes,
	// such as a dblink connection or the global variables of PL/Perl.
	Lasting bool
	// Dynamic means that the statement may run SQL that is computed at run time. Only the server
	// can tell which session state that SQL has left.
	Dynamic bool
	// Temporary means that the statement may create a temporary object, even if only until the end
	// of the transaction.
	Temporary bool
	// Unreplicated means that the statement may read a sequence or an unlogged table, whose content
	// on a follower differs from the leader's.
	Unreplicated bool
	// Locks means that the statement is LOCK, or may take an advisory lock. On a follower, such a lock does
	// not exclude the leader's clients.
	Locks bool
	// Ends means that the text has several statements, one of which may end the transaction. See
	// MayEndTransaction.
	Ends bool
	// Begins means that the text has several statements, and a BEGIN that none of them ends. See
	// LeavesTransactionOpen.
	Begins bool
	// SetsOnly means that the statement would be a plain read if it did not call set_config.
	SetsOnly bool

	// ReadsModes means that the statement may read the isolation level or the deferrable mode of its transaction.
	ReadsModes bool
	// ExportsSnapshot means that the statement may call pg_export_snapshot.
	ExportsSnapshot bool

	Savepoint Savepoint
	Footprint Footprint

	At int // byte offset of the token that determined the classification

	// Name is set only for a single statement. For SET, RESET and a transaction-local set_config,
	// it is the setting's name in lower case. For SHOW of a proxy variable (Kind Own), it is the
	// variable's name without "lsnproxy.". For EXECUTE, DEALLOCATE and savepoint commands, it is
	// the name of the prepared statement or savepoint, folded or unquoted as PostgreSQL does.
	Name string
}

// Made returns the custom settings that the statement defines by setting them for the current
// transaction only. The list has the same form as Class.Sets. These settings continue to exist
// after the transaction, with an empty value. The proxy's own variables are left out.
func (c *Class) Made() string {
	if !c.Local || c.Owns != "" || !strings.Contains(c.Name, ".") || strings.Trim(c.Name, safeNameBytes+" ") != "" {
		return ""
	}
	return c.Name
}

// RunsUserCode reports whether the statement may run code that is not proven to leave the server
// session unchanged. It depends on which functions and triggers exist, not on their bodies.
func (c *Class) RunsUserCode() bool {
	return c.UserCode || c.Reason == ReasonUnreadable || c.Unseen != ""
}

// MayEndTransaction reports whether the statement may end a transaction or roll back to a
// savepoint. No other statement runs in a failed transaction.
func (c *Class) MayEndTransaction() bool {
	switch c.Reason {
	case ReasonUnreadable, ReasonSavepoint:
		return true
	case ReasonTransaction:
		return c.Kind != Begin && c.Kind != BeginReadOnly
	}
	return c.Ends
}

// LeavesTransactionOpen reports whether the statement begins a transaction block and does not end it.
func (c *Class) LeavesTransactionOpen() bool {
	return c.Kind == Begin || c.Kind == BeginReadOnly || c.Begins
}

// Unknown reports whether the statement calls a function that is not in the catalog, and so may
// leave any session state.
func (c *Class) Unknown() bool { return strings.Contains(c.Sets, AnySetting) }

// Mere reports whether sql, classified as c, is a simple read: it neither uses session state nor is
// known to leave any, and its text does not contain "lsnproxy". A simple read may still run
// user-defined code.
func Mere(sql []byte, c *Class) bool {
	return *c == Class{Kind: Read, Reason: ReasonRead, Timed: c.Timed, ReadsModes: c.ReadsModes, Opens: c.Opens, UserCode: c.UserCode, Footprint: c.Footprint, At: c.At} && !mentionsProxy(sql)
}

// mentionsProxy reports whether sql contains "lsnproxy", ignoring case.
func mentionsProxy(sql []byte) bool {
	const name = "lsnproxy"
	for i := range len(sql) - len(name) + 1 {
		if sql[i]|0x20 == name[0] && bytes.EqualFold(sql[i:i+len(name)], []byte(name)) {
			return true
		}
	}
	return false
}
