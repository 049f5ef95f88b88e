package backend

import (
	"context"
	"encoding/hex"
	"errors"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/lsnproxy/lsnproxy/internal/servers"
)

// Settings holds the run-time settings of a session. A Settings value is immutable, so comparing
// two pointers tells whether a connection already has the session's settings.
type Settings struct {
	Begun  map[string]string // values that the server reported at login, by lower-case name
	Others map[string]string // values of settings that the server does not report, queried at login
	// the settings in the client's startup message; the proxy does not pass them on when it opens a
	// server connection
	Brought map[string]string
	// Values holds the settings from the client's startup message and the settings that the session
	// has changed since login. The values are in the format of SHOW, in the database's encoding.
	Values map[string]string
	// AtParse has only those Values that a statement keeps from its Parse. Package session sets it.
	AtParse *Settings
	// ChangedAs is the role, if any, under which the session last changed a setting that may need a privilege.
	// NeedsRole makes the proxy apply the Values under that role.
	ChangedAs string
	NeedsRole bool
}

// Of returns the session's current value of a setting that servers report.
func (s *Settings) Of(name string) string {
	if value, ok := s.Values[name]; ok {
		return value
	}
	value, _ := s.Base(name)
	return value
}

// Base returns the value that RESET would give a setting in this session, if it is known.
func (s *Settings) Base(name string) (value string, known bool) {
	for _, from := range [...]map[string]string{s.Brought, s.Begun, s.Others} {
		if value, known = from[name]; known {
			return value, true
		}
	}
	return "", false
}

// unreportedSettings lists the settings whose defaults are queried on each new connection. They
// change what statements mean or return, any role may set them, and servers do not report them (or
// only the newest versions do). Their defaults can differ between servers, especially those that
// initdb takes from the host's locale. The timeouts are listed because the proxy enforces them,
// and client_min_messages because it can suppress the warning about a cancelled commit.
var unreportedSettings = []string{
	"array_nulls", "backslash_quote", "bytea_output", "client_min_messages", "default_text_search_config", "extra_float_digits",
	"idle_session_timeout", "lc_monetary", "lc_numeric", "lc_time", "quote_all_identifiers", "row_security", "search_path",
	"timezone_abbreviations", "transform_null_equals", "xmlbinary", "xmloption", "idle_in_transaction_session_timeout",
}

var errUnexpectedResult = errors.New("unexpected result from the server for a settings query")

// queryDefaultSettings returns the initial values of unreportedSettings and of the role on a new connection. It uses SHOW,
// which reads no catalog and takes no snapshot, so it is very cheap.
func queryDefaultSettings(ctx context.Context, h *servers.Conn) (map[string]string, error) {
	stop := context.AfterFunc(ctx, func() { _ = h.Conn.SetDeadline(time.Unix(1, 0)) })
	defer stop()
	names := slices.DeleteFunc(append([]string{"role"}, unreportedSettings...), func(name string) bool { _, reported := h.ServerParams[name]; return reported })
	if majorVersion(h.ServerParams["server_version"]) >= 17 { // an older server would log an error for each connection
		names = append(names, "transaction_timeout")
	}
	for {
		rows, err := runQuery(h, "SHOW "+strings.Join(names, ";SHOW "))
		if _, refused := errors.AsType[*pgconn.PgError](err); refused && len(rows) < len(names) && len(names) > 1 {
			names = slices.Delete(names, len(rows), len(rows)+1) // this server version lacks the setting
			continue
		} else if err != nil && !refused {
			return nil, err
		}
		values := make(map[string]string, len(names))
		for i, row := range rows {
			if i >= len(names) || len(row) != 1 {
				return nil, errUnexpectedResult
			}
			if value := row[0]; strings.IndexFunc(value, func(r rune) bool { return r > '~' }) < 0 { // a non-ASCII value depends on the encoding
				values[names[i]] = value
			}
		}
		return values, nil
	}
}

// majorVersion returns the number that a server_version such as "17.2" or "18beta1" begins with, or 0.
func majorVersion(version string) int {
	major, _ := strconv.Atoi(strings.TrimSuffix(version, strings.TrimLeft(version, "0123456789")))
	return major
}

// queryLoginTriggerSettings returns the settings that login triggers have changed, and stores their
// RESET values in the defaults map. The values are transferred in hexadecimal, because they may be
// in any encoding. Custom settings are missing, since pg_settings does not list them.
func queryLoginTriggerSettings(ctx context.Context, h *servers.Conn, defaults map[string]string) (map[string]string, error) {
	const sql = "BEGIN ISOLATION LEVEL READ COMMITTED; SELECT pg_catalog.lower(name)," +
		" pg_catalog.encode(pg_catalog.convert_to(pg_catalog.current_setting(name), pg_catalog.getdatabaseencoding()), 'hex')," +
		" pg_catalog.encode(pg_catalog.convert_to(reset_val, pg_catalog.getdatabaseencoding()), 'hex')" +
		" FROM pg_catalog.pg_settings WHERE source OPERATOR(pg_catalog.=) 'session' AND name OPERATOR(pg_catalog.!~) '^transaction_'; COMMIT"
	rows, err := runQueryWithContext(ctx, h, sql)
	if err != nil {
		return nil, err
	}
	set := make(map[string]string, len(rows))
	for _, row := range rows {
		if len(row) != 3 {
			return nil, errUnexpectedResult
		}
		value, err1 := hex.DecodeString(row[1])
		reset, err2 := hex.DecodeString(row[2])
		if err := errors.Join(err1, err2); err != nil {
			return nil, err
		}
		set[row[0]], defaults[row[0]] = string(value), string(reset)
	}
	return set, nil
}
