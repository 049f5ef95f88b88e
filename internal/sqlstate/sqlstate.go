// Package sqlstate names the SQLSTATE codes that the proxy sends or reacts to.
package sqlstate

// Codes defined by PostgreSQL (src/backend/utils/errcodes.txt).
const (
	Warning                      = "01000"
	SuccessfulCompletion         = "00000"
	UnableToConnect              = "08001"
	ConnectionFailure            = "08006"
	TransactionResolutionUnknown = "08007"
	ProtocolViolation            = "08P01"
	FeatureNotSupported          = "0A000"
	CharacterNotInRepertoire     = "22021"
	InvalidParameterValue        = "22023"
	UntranslatableCharacter      = "22P05"
	ActiveTransaction            = "25001"
	ReadOnlyTransaction          = "25006"
	InFailedTransaction          = "25P02"
	IdleInTransactionTimeout     = "25P03"
	TransactionTimeout           = "25P04"
	InvalidStatementName         = "26000"
	InvalidAuthorization         = "28000"
	InvalidPassword              = "28P01"
	InvalidCatalogName           = "3D000"
	SerializationFailure         = "40001"
	DeadlockDetected             = "40P01"
	InsufficientPrivilege        = "42501"
	SyntaxError                  = "42601"
	UndefinedFunction            = "42883"
	UndefinedTable               = "42P01"
	UndefinedObject              = "42704"
	InsufficientResources        = "53000"
	TooManyConnections           = "53300"
	ProgramLimitExceeded         = "54000"
	StatementTooComplex          = "54001"
	ObjectNotInPrerequisiteState = "55000"
	CantChangeParameter          = "55P02"
	LockNotAvailable             = "55P03"
	QueryCanceled                = "57014"
	AdminShutdown                = "57P01"
	CrashShutdown                = "57P02"
	CannotConnectNow             = "57P03"
	IdleSessionTimeout           = "57P05"
	InternalError                = "XX000"
)

// Codes defined by lsnproxy.
const (
	// WriteLost reports that a failover may have lost a write of the session.
	WriteLost = "LS001"
	// NoFollower reports that no follower can serve a read that must not fall back to the leader.
	NoFollower = "LS002"
	// WriteStatusUnknown reports that the proxy cannot tell whether a failover lost the session's last write.
	WriteStatusUnknown = "LS003"
)
