package backend

import (
	"context"
	"encoding/hex"
	"errors"
	"slices"
	"strings"
	"time"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/lsnproxy/lsnproxy/internal/servers"
)

// Settings are the settings of a session. They are never changed once made, so
// that comparing two pointers tells whether a connection is in line.
type Settings struct {
	Begun   map[string]string // what the server reported at the login; names in lower case
	Others  map[string]string // what it was asked for then
	Brought map[string]string // startup parameters of the client's own, which its server connections are opened without
	Values  map[string]string // what the session has set since or brought, as SHOW tells it, in the database's encoding
}

// Of returns the value of a setting that servers report.
func (s *Settings) Of(name string) string {
	if value, ok := s.Values[name]; ok {
		return value
	}
	value, _ := s.Base(name)
	return value
}

// Base returns what RESET makes of a setting, as far as that is known.
func (s *Settings) Base(name string) (value string, known bool) {
	for _, from := range [...]map[string]string{s.Brought, s.Begun, s.Others} {
		if value, known = from[name]; known {
			return value, true
		}
	}
	return "", false
}

// unreportedSettings are settings that change what statements mean or return, that everybody may set
// and that servers do not report, or only the newest: each server may have its own in its
// configuration, most of all what initdb takes from the host's locale.
var unreportedSettings = []string{
	"array_nulls", "bytea_output", "default_text_search_config", "extra_float_digits",
	"lc_monetary", "lc_numeric", "lc_time", "quote_all_identifiers", "row_security", "search_path",
	"transform_null_equals", "xmlbinary", "xmloption",
}

var errUnexpectedResult = errors.New("the server answers what it was not asked")

// queryDefaults asks a server what a connection has begun with. SHOW looks nothing up and
// takes no snapshot, so it costs next to nothing.
func queryDefaults(ctx context.Context, h *servers.Conn) (map[string]string, error) {
	stop := context.AfterFunc(ctx, func() { _ = h.Conn.SetDeadline(time.Unix(1, 0)) })
	defer stop()
	names := slices.DeleteFunc(slices.Clone(unreportedSettings), func(name string) bool { _, reported := h.Reported[name]; return reported })
	for {
		rows, err := runQuery(h, "SHOW "+strings.Join(names, ";SHOW "))
		if _, refused := errors.AsType[*pgconn.PgError](err); refused && len(rows) < len(names) && len(names) > 1 {
			names = slices.Delete(names, len(rows), len(rows)+1) // this version does not have it
			continue
		} else if err != nil && !refused {
			return nil, err
		}
		values := make(map[string]string, len(names))
		for i, row := range rows {
			if i >= len(names) || len(row) != 1 {
				return nil, errUnexpectedResult
			}
			if value := row[0]; strings.IndexFunc(value, func(r rune) bool { return r > '~' }) < 0 { // else it depends on the encoding
				values[names[i]] = value
			}
		}
		return values, nil
	}
}

// queryTriggerSettings asks what triggers have set at the login, in hexadecimal because a value may be
// in any encoding. What RESET makes of it goes to defaults. Custom settings are not listed.
func queryTriggerSettings(ctx context.Context, h *servers.Conn, defaults map[string]string) (map[string]string, error) {
	const sql = "BEGIN ISOLATION LEVEL READ COMMITTED; SELECT pg_catalog.lower(name)," +
		" pg_catalog.encode(pg_catalog.convert_to(pg_catalog.current_setting(name), pg_catalog.getdatabaseencoding()), 'hex')," +
		" pg_catalog.encode(pg_catalog.convert_to(reset_val, pg_catalog.getdatabaseencoding()), 'hex')" +
		" FROM pg_catalog.pg_settings WHERE source OPERATOR(pg_catalog.=) 'session' AND name OPERATOR(pg_catalog.!~) '^transaction_'; COMMIT"
	rows, err := queryContext(ctx, h, sql)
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
