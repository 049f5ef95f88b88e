package session

import (
	"encoding/hex"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/lsnproxy/lsnproxy/backend"
	"github.com/lsnproxy/lsnproxy/internal/setting"
	"github.com/lsnproxy/lsnproxy/internal/variable"
	"github.com/lsnproxy/lsnproxy/wire"
)

// Clients bring settings with them when they log in: a name for each process, the
// search_path of a tenant. Were server connections opened with these, each client would
// need its own. So they are opened without, and what a client brings is carried from one to
// the next like what it sets later. What RESET makes of such a setting on the server is not
// what it is to be for the client: see startup_defaults.go and adopt.
//
// What SET cannot give, or would give otherwise, is left to connections that are opened
// with it: those of clients that bring the same.
//
// What a client brings is checked by a server, which rolls it back, and the outcome is
// remembered by account. SET cannot give parameters that are fixed once connected, switches
// other than -c and --, a role, and a partial DateStyle where the role or the database has one.
// What servers report while settings are put back waits for the end of the batch (late),
// so that the client is told what is so for itself.

// splitStartupParams parts the startup parameters: what SET can give, names in lower case, from
// what only a connection has that is opened with it.
func splitStartupParams(params []wire.Param) (settings map[string]string, rest []wire.Param) {
	settings = make(map[string]string)
	for _, p := range params { // in the order in which a server takes them (process_startup_options in utils/init/postinit.c)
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

// parseOptionsParam reads the settings out of the startup parameter options. If there is anything
// else in it, or what SET cannot give, it reports false and has read nothing.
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

// isSettableAfterStartup reports whether SET may give a setting the value that a startup parameter
// would. If it does not, that shows when it is tried. A role takes its rights along, and is
// none of those that RESET ALL resets.
func isSettableAfterStartup(name string) bool {
	switch name {
	case "", "role", "session_authorization", "replication":
		return false
	case "session_preload_libraries", "local_preload_libraries", "dynamic_library_path", "temp_buffers", "seed":
		return false // SET accepts them, but they take effect only at the start or at first use
	}
	return setting.IsSettable(name) && strings.Trim(name, "abcdefghijklmnopqrstuvwxyz0123456789_.") == ""
}

// maxNameLen is how much PostgreSQL keeps of a name (NAMEDATALEN in pg_config_manual.h).
const maxNameLen = 63

// isPlainApplicationName reports whether a server takes an application_name as it is.
func isPlainApplicationName(value string) bool {
	return len(value) <= maxNameLen && strings.IndexFunc(value, func(r rune) bool { return r < ' ' || r > '~' }) < 0
}

// addHostToApplicationName adds the client's address to the name of its application, for pg_stat_activity. The port
// is left out: clients of one host that share a name go on to share connections as they are.
func addHostToApplicationName(settings map[string]string, address string) {
	name := settings["application_name"]
	if name == "" {
		name = "app" // as PgBouncer calls it
	}
	suffix := " - " + address
	settings["application_name"] = strings.ToValidUTF8(name[:min(len(name), maxNameLen-len(suffix))], "") + suffix
}

// checkStartupSettings returns the settings as SHOW tells them once a server has taken them. ok is false if
// it does not take them by SET. The account remembers what it was told, but for the name of
// the application, which each client may have for itself.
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

// trySettingsOnServer sets what the client brings on a connection that is there, asks for it, and rolls
// that back. nil: the server does not take it.
func (s *session) trySettingsOnServer(settings map[string]string) (canonical map[string]string, err error) {
	names := sortedKeys(settings)
	var sql strings.Builder
	// It begins with what the connection has begun with, as whoever has logged in.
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
	var row string
	err = s.withAnyConn(func(c *backend.Conn) (err error) {
		for _, name := range names {
			recordCustomSetting(c, name)
		}
		row, err = s.queryAndRollBack(c, sql.String())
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

// withAnyConn has use speak with a connection for this login to any node that serves, which is
// idle afterwards.
func (s *session) withAnyConn(use func(*backend.Conn) error) error {
	s.briefUse = true
	defer func() { s.briefUse = false }()
	return s.withAnyNode(func(node int) error {
		c, g, err := s.acquireConn(node, node == s.srv.board.View().Leader)
		if err != nil {
			return err
		}
		if err := use(c); err != nil {
			g.Destroy(c)
			return err
		}
		g.Release(c)
		return nil
	})
}

// queryAndRollBack runs a transaction that is rolled back, and returns the last value it gave; an
// empty one if the server refused. Nothing of the client's is under way yet.
func (s *session) queryAndRollBack(c *backend.Conn, sql string) (value string, err error) {
	var in wire.Buffer
	in.Attach(make([]byte, 4<<10))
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
				value = string(firstColumn(msg))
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

// differingDefaults are the settings of which RESET makes something else on the held connection than
// it does for the session.
func (s *session) differingDefaults() (names []string) {
	for _, from := range [...]map[string]string{s.settings.Brought, s.settings.Begun, s.settings.Others} {
		for name := range from {
			if setting.IsSettable(name) && s.defaultDiffers(name) {
				names = append(names, name)
			}
		}
	}
	slices.Sort(names)
	return slices.Compact(names)
}

// settingsKey makes a key of settings.
func settingsKey(settings map[string]string) string {
	var b strings.Builder
	for _, name := range sortedKeys(settings) {
		b.WriteString(name + "=" + settings[name] + "\x00")
	}
	return b.String()
}

// checkedSettings is the result of trySettingsOnServer. It expires, because a value may name an object.
type checkedSettings struct {
	values    map[string]string
	checkedAt time.Time
}

func (a *cachedAccount) loadCheckedSettings(key string, maxAge time.Duration) (canonical map[string]string, ok bool) {
	a.mu.Lock()
	defer a.mu.Unlock()
	checked := a.checkedSettings[key]
	return checked.values, time.Since(checked.checkedAt) < maxAge
}

func (a *cachedAccount) storeCheckedSettings(key string, canonical map[string]string) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.checkedSettings == nil || len(a.checkedSettings) >= maxCachedGreetings {
		a.checkedSettings = make(map[string]checkedSettings)
	}
	a.checkedSettings[key] = checkedSettings{canonical, time.Now()}
}

// loginFingerprint tells logins apart whose server connections cannot be shared.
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
