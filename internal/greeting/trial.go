package greeting

import (
	"encoding/hex"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/lsnproxy/lsnproxy/backend"
	"github.com/lsnproxy/lsnproxy/internal/clientsettings"
	"github.com/lsnproxy/lsnproxy/internal/exchange"
	"github.com/lsnproxy/lsnproxy/internal/sqltext"
	"github.com/lsnproxy/lsnproxy/wire"
)

// checkStartupSettings has a server validate the settings, and returns their values as SHOW prints
// them. The result ok is false if SET rejects them. The result is cached for the client's account.
// A short, printable ASCII application_name is neither checked nor part of the cache key, because
// it may differ for every client.
func (r *Resolver) checkStartupSettings(settings map[string]string) (canonical map[string]string, ok bool, err error) {
	a := r.Cache
	name, hasAppName := settings["application_name"]
	if hasAppName = hasAppName && isPlainApplicationName(name); hasAppName {
		if len(settings) == 1 {
			return settings, true, nil
		}
		settings = maps.Clone(settings)
		delete(settings, "application_name")
	}
	if len(settings) > 0 {
		key := settingsKey(settings)
		if canonical, ok = a.loadCheckedSettings(key, r.Recheck); !ok {
			if canonical, err = r.trySettingsOnServer(settings); err != nil {
				return nil, false, err
			}
			a.storeCheckedSettings(key, canonical)
		}
		if canonical == nil {
			return nil, false, nil
		}
	}
	if hasAppName {
		if canonical = maps.Clone(canonical); canonical == nil {
			canonical = make(map[string]string, 1)
		}
		canonical["application_name"] = name
	}
	return canonical, true, nil
}

// trySettingsOnServer applies the settings on a pooled connection, reads them back, and rolls back.
// It returns a nil map if the server rejects them.
func (r *Resolver) trySettingsOnServer(settings map[string]string) (canonical map[string]string, err error) {
	names := slices.Sorted(maps.Keys(settings))
	var row string
	err = r.Servers.WithAnyConn(func(c *backend.Conn) (err error) {
		for _, name := range names {
			clientsettings.RecordDefined(c, name)
		}
		row, err = queryAndRollBack(c, TrialQuery(names, settings))
		return err
	})
	values := strings.Fields(row)
	if err != nil || len(values) != len(names) {
		return nil, err
	}
	canonical = make(map[string]string, len(names))
	for i, name := range names {
		value, err := hex.DecodeString(values[i][1:])
		if err != nil {
			return nil, nil
		}
		canonical[name] = string(value)
	}
	return canonical, nil
}

// TrialQuery returns SQL that begins a transaction, applies the named settings and returns their
// values in hexadecimal.
func TrialQuery(names []string, settings map[string]string) string {
	var sql strings.Builder
	// Start from the connection's initial role and settings, as a new login would.
	sql.WriteString("BEGIN ISOLATION LEVEL READ COMMITTED; RESET SESSION AUTHORIZATION; RESET ALL")
	for _, name := range names {
		sql.WriteString("; SELECT pg_catalog.set_config('" + name + "', pg_catalog.convert_from(pg_catalog.decode('" +
			hex.EncodeToString([]byte(settings[name])) + "', 'hex'), pg_catalog.getdatabaseencoding()), false) IS NULL")
	}
	sql.WriteString("; SELECT pg_catalog.concat_ws(' '")
	for _, name := range names {
		sql.WriteString(", '=' OPERATOR(pg_catalog.||) pg_catalog.encode(pg_catalog.convert_to(pg_catalog.current_setting('" +
			name + "'), pg_catalog.getdatabaseencoding()), 'hex')")
	}
	sql.WriteString(")")
	return sql.String()
}

// queryAndRollBack runs sql, which begins a transaction, and then ROLLBACK. It returns the first
// column of the last row, or "" if the server reported an error. It is used only during the login,
// when no client request is in progress.
func queryAndRollBack(c *backend.Conn, sql string) (value string, err error) {
	var in wire.Buffer
	in.Attach(make([]byte, 4<<10))
	c.Statements.Unnamed = 0 // a Query drops the unnamed statement, which may be another session's
	for _, query := range [...]string{sql, "ROLLBACK"} {
		if _, err := c.Net.Write(wire.AppendQuery(nil, query)); err != nil {
			return "", err
		}
		for ready := false; !ready; {
			typ, size, ok, err := wire.Header(in.Bytes())
			if err != nil || size > sqltext.MaxLen {
				return "", fmt.Errorf("server connection lost: %v", wire.ErrFraming)
			}
			if !ok || in.Len() < size {
				if len(in.Space()) == 0 {
					in.Swap(make([]byte, 2*in.Cap()))
				}
				n, err := c.Net.Read(in.Space())
				if in.Filled(n); err != nil {
					return "", err
				}
				continue
			}
			switch msg := in.Bytes()[:size]; typ {
			case wire.DataRow:
				value = string(exchange.FirstColumn(msg))
			case wire.ErrorResponse:
				value = ""
			case wire.ReadyForQuery:
				ready = true
			}
			in.Consume(size)
		}
	}
	return value, nil
}
