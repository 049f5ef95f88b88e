package session

import (
	"encoding/hex"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/lsnproxy/lsnproxy/backend"
	"github.com/lsnproxy/lsnproxy/internal/exchange"
	"github.com/lsnproxy/lsnproxy/internal/setting"
	"github.com/lsnproxy/lsnproxy/internal/variable"
	"github.com/lsnproxy/lsnproxy/wire"
)

// Clients send settings at login, such as an application_name per process or a tenant's
// search_path. If server connections were opened with these startup settings, each client would
// need its own connections. So connections are opened without them, and the proxy applies them with
// SET, like settings made later. RESET on such a connection does not restore the client's startup
// value; see settings_startup_defaults.go.
//
// Some parameters cannot be applied by SET, or would have a different effect: those that are fixed
// once connected, switches other than -c and --, a role, and a partial DateStyle if the role or the
// database has one. A client that sends them uses connections opened with them, and shares these
// only with clients that send the same parameters.
//
// A server validates the startup settings in a transaction that is rolled back, and the result is
// cached per account. ParameterStatus messages that arrive while startup values are being restored
// are deferred to the end of the batch, so that the client receives only its own values.

// splitStartupParams splits the startup parameters into the settings that SET can apply, with
// lower-case names, and the rest, which must be sent when a connection is opened.
func splitStartupParams(params []wire.Param) (settings map[string]string, rest []wire.Param) {
	settings = make(map[string]string)
	for _, p := range params { // the "options" parameter is processed first, as in PostgreSQL (process_startup_options in utils/init/postinit.c)
		if p.Name == "options" && !parseOptionsParam(p.Value, settings) {
			rest = append(rest, p)
		}
	}
	for _, p := range params {
		name := strings.ToLower(p.Name)
		switch {
		case name == "options":
		case isSettableAfterStartup(name):
			settings[name] = p.Value
		default:
			delete(settings, name)
			rest = append(rest, p)
		}
	}
	return settings, rest
}

// parseOptionsParam adds the settings in the startup parameter "options" to settings. It returns
// false and adds nothing if text contains other switches or a setting that SET cannot apply.
func parseOptionsParam(text string, settings map[string]string) bool {
	found := make(map[string]string)
	words := variable.SplitOptions(text)
	for i := 0; i < len(words); i++ {
		setting, long := strings.CutPrefix(words[i], "--")
		if !long {
			var short bool
			if setting, short = strings.CutPrefix(words[i], "-c"); !short {
				return false
			}
			if setting == "" && i+1 < len(words) {
				i++
				setting = words[i]
			}
		}
		name, value, ok := strings.Cut(setting, "=")
		name = strings.ToLower(strings.ReplaceAll(name, "-", "_"))
		if !ok || !isSettableAfterStartup(name) {
			return false
		}
		found[name] = value
	}
	maps.Copy(settings, found)
	return true
}

// isSettableAfterStartup reports whether SET can be expected to have the same effect as sending the
// setting as a startup parameter. A later trial on a server may still reject the setting. The role
// is excluded, because it changes privileges and RESET ALL does not reset it.
func isSettableAfterStartup(name string) bool {
	switch name {
	case "", "role", "session_authorization", "replication":
		return false
	case "session_preload_libraries", "local_preload_libraries", "dynamic_library_path", "temp_buffers", "seed":
		return false // SET accepts these settings, but they take effect only at connection start or at first use
	}
	return setting.IsSettable(name) && strings.Trim(name, "abcdefghijklmnopqrstuvwxyz0123456789_.") == ""
}

// isPlainApplicationName reports whether a server stores this application_name unchanged: it is
// printable ASCII and not too long.
func isPlainApplicationName(value string) bool {
	return len(value) <= setting.MaxNameLen && strings.IndexFunc(value, func(r rune) bool { return r < ' ' || r > '~' }) < 0
}

// addHostToApplicationName appends the client's address to application_name, for pg_stat_activity.
// The port is omitted, so that clients with the same name and host can share connections without a
// SET each time.
func addHostToApplicationName(settings map[string]string, address string) {
	name := settings["application_name"]
	if name == "" {
		name = "app" // the same default as in PgBouncer
	}
	suffix := " - " + address
	settings["application_name"] = strings.ToValidUTF8(name[:min(len(name), setting.MaxNameLen-len(suffix))], "") + suffix
}

// checkStartupSettings has a server validate the settings, and returns their values as SHOW prints
// them. The result ok is false if SET rejects them. The result is cached for the client's account.
// A short, printable ASCII application_name is neither checked nor part of the cache key, because
// it may differ for every client.
func (s *session) checkStartupSettings(a *cachedAccount, settings map[string]string) (canonical map[string]string, ok bool, err error) {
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
		if canonical, ok = a.loadCheckedSettings(key, s.srv.auth.RecheckInterval()); !ok {
			if canonical, err = s.trySettingsOnServer(settings); err != nil {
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
func (s *session) trySettingsOnServer(settings map[string]string) (canonical map[string]string, err error) {
	names := sortedKeys(settings)
	var row string
	err = s.withAnyConn(func(c *backend.Conn) (err error) {
		for _, name := range names {
			recordCustomSetting(c, name)
		}
		row, err = s.queryAndRollBack(c, buildSettingsTrial(names, settings))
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

// buildSettingsTrial returns SQL that begins a transaction, applies the named settings and returns their
// values in hexadecimal.
func buildSettingsTrial(names []string, settings map[string]string) string {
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

// withAnyConn calls the function use with a connection to any usable node, opened with the
// session's login. The function must leave the connection idle. If it fails, the connection is
// discarded.
func (s *session) withAnyConn(use func(*backend.Conn) error) error {
	s.briefUse = true
	defer func() { s.briefUse = false }()
	return s.connectToAnyNodeWithRetry(func(node int) error {
		c, g, err := s.acquireConn(node, node == s.srv.board.View().Leader)
		if err != nil {
			return err
		}
		if err := s.useWhileReachable(c, use); err != nil {
			g.Destroy(c)
			return err
		}
		g.Release(c)
		return nil
	})
}

// queryAndRollBack runs sql, which begins a transaction, and then ROLLBACK. It returns the first
// column of the last row, or "" if the server reported an error. It is used only during the login,
// when no client request is in progress.
func (s *session) queryAndRollBack(c *backend.Conn, sql string) (value string, err error) {
	var in wire.Buffer
	in.Attach(make([]byte, 4<<10))
	c.Statements.Unnamed = 0 // a Query drops the unnamed statement, which may be another session's
	for _, query := range [...]string{sql, "ROLLBACK"} {
		if _, err := c.Net.Write(wire.AppendQuery(nil, query)); err != nil {
			return "", err
		}
		for ready := false; !ready; {
			typ, size, ok, err := wire.Header(in.Bytes())
			if err != nil || size > maxQueryLen {
				return "", &connLostError{cause: wire.ErrFraming}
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

// settingsWithDifferentDefault returns the settings for which RESET on the held connection would not restore
// the session's default. With mayMove it adds all startup settings, whose defaults may differ on another connection.
func (s *session) settingsWithDifferentDefault(mayMove bool) (names []string) {
	for _, from := range [...]map[string]string{s.settings.Brought, s.settings.Begun, s.settings.Others} {
		for name := range from {
			if _, atStartup := s.settings.Brought[name]; setting.IsSettable(name) && (atStartup && mayMove || s.connDefaultDiffers(name)) {
				names = append(names, name)
			}
		}
	}
	slices.Sort(names)
	return slices.Compact(names)
}

// settingsKey encodes a set of settings as a string, for use as a map key.
func settingsKey(settings map[string]string) string {
	var b strings.Builder
	for _, name := range sortedKeys(settings) {
		b.WriteString(name + "=" + settings[name] + "\x00")
	}
	return b.String()
}

// checkedSettings is the cached result of validating a client's startup settings on a server. It
// expires, because the value of a setting may name a database object that can change.
type checkedSettings struct {
	values    map[string]string
	checkedAt time.Time
}

func (a *cachedAccount) loadCheckedSettings(key string, maxAge time.Duration) (canonical map[string]string, ok bool) {
	a.mu.Lock()
	defer a.mu.Unlock()
	checked := a.checkedSettings.entries[key]
	return checked.values, time.Since(checked.checkedAt) < maxAge
}

func (a *cachedAccount) storeCheckedSettings(key string, canonical map[string]string) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.checkedSettings.put(key, checkedSettings{canonical, time.Now()}, cacheEntrySize(key))
}

// loginFingerprint returns a key that is equal for logins that can share server connections.
func loginFingerprint(user string, params []wire.Param) string {
	params = slices.Clone(params)
	slices.SortStableFunc(params, func(a, b wire.Param) int { return strings.Compare(a.Name, b.Name) })
	var b strings.Builder
	b.WriteString(user)
	for _, p := range params {
		b.WriteString("\x00" + p.Name + "\x00" + p.Value)
	}
	return b.String()
}
