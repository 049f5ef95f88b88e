// Package clientsettings tracks the settings of one session. It does no I/O.
//
// A session's settings follow it from connection to connection. After a statement that may have
// changed them, the proxy queries their values once the session is idle, when SET and ROLLBACK have
// taken effect. If a connection was last used with other settings, the proxy applies the session's
// settings before the next statement.
//
// Values are queried from the server, not inferred from the SQL text. The route package determines
// which settings a statement may change (by SET, set_config, or the functions that it calls), and
// one follow-up query fetches their values. Parameters that the server reports by ParameterStatus
// need no query. A setting that still has its value from the login is not stored.
package clientsettings
