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

// splitStartup parts the startup parameters: what SET can give, names in lower case, from
// what only a connection has that is opened with it.
func splitStartup(params []wire.Param) (settings map[string]string, rest []wire.Param) {
	settings = make(map[string]string)
	for _, p := range params { // in the order in which a server takes them (process_startup_options in utils/init/postinit.c)
		if p.Name == "options" && !settingsIn(p.Value, settings) {
			rest = append(rest, p)
		}
	}
	for _, p := range params {
		name := strings.ToLower(p.Name)
		switch {
		case name == "options":
		case givenBySet(name):
			settings[name] = p.Value
		default:
			delete(settings, name)
			rest = append(rest, p)
		}
	}
	return settings, rest
}

// settingsIn reads the settings out of the startup parameter options. If there is anything
// else in it, or what SET cannot give, it reports false and has read nothing.
func settingsIn(text string, settings map[string]string) bool {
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
		if !ok || !givenBySet(name) {
			return false
		}
		found[name] = value
	}
	maps.Copy(settings, found)
	return true
}

// givenBySet reports whether SET may give a setting the value that a startup parameter
// would. If it does not, that shows when it is tried. A role takes its rights along, and is
// none of those that RESET ALL resets.
func givenBySet(name string) bool {
	switch name {
	case "", "role", "session_authorization", "replication":
		return false
	case "session_preload_libraries", "local_preload_libraries", "dynamic_library_path", "temp_buffers", "seed":
		return false // SET accepts them, but they take effect only at the start or at first use
	}
	return setting.Settable(name) && strings.Trim(name, "abcdefghijklmnopqrstuvwxyz0123456789_.") == ""
}

// maxName is how much PostgreSQL keeps of a name (NAMEDATALEN in pg_config_manual.h).
const maxName = 63

// plainApplication reports whether a server takes an application_name as it is.
func plainApplication(value string) bool {
	return len(value) <= maxName && strings.IndexFunc(value, func(r rune) bool { return r < ' ' || r > '~' }) < 0
}

// nameHost adds the client's address to the name of its application, for pg_stat_activity. The port
// is left out: clients of one host that share a name go on to share connections as they are.
func nameHost(settings map[string]string, address string) {
	name := settings["application_name"]
	if name == "" {
		name = "app" // as PgBouncer calls it
	}
	suffix := " - " + address
	settings["application_name"] = strings.ToValidUTF8(name[:min(len(name), maxName-len(suffix))], "") + suffix
}

// bring returns the settings as SHOW tells them once a server has taken them. ok is false if
// it does not take them by SET. The account remembers what it was told, but for the name of
// the application, which each client may have for itself.
func (s *session) bring(a *account, settings map[string]string) (told map[string]string, ok bool, err error) {
	name, named := settings["application_name"]
	if named = named && plainApplication(name); named {
		if len(settings) == 1 {
			return settings, true, nil
		}
		settings = maps.Clone(settings)
		delete(settings, "application_name")
	}
	if len(settings) > 0 {
		key := inOrder(settings)
		if told, ok = a.recall(key, s.srv.auth.RecheckInterval()); !ok {
			if told, err = s.tryOn(settings); err != nil {
				return nil, false, err
			}
			a.remember(key, told)
		}
		if told == nil {
			return nil, false, nil
		}
	}
	if named {
		if told = maps.Clone(told); told == nil {
			told = make(map[string]string, 1)
		}
		told["application_name"] = name
	}
	return told, true, nil
}

// tryOn sets what the client brings on a connection that is there, asks for it, and rolls
// that back. nil: the server does not take it.
func (s *session) tryOn(settings map[string]string) (told map[string]string, err error) {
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
	var answer string
	err = s.onAny(func(c *backend.Conn) (err error) {
		for _, name := range names {
			noteCustom(c, name)
		}
		answer, err = s.consult(c, sql.String())
		return err
	})
	values := strings.Fields(answer)
	if err != nil || len(values) != len(names) {
		return nil, err
	}
	told = make(map[string]string, len(names))
	for i, name := range names {
		value, err := hex.DecodeString(values[i][1:])
		if err != nil {
			return nil, nil
		}
		told[name] = string(value)
	}
	return told, nil
}

// onAny has use speak with a connection for this login to any node that serves, which is
// idle afterwards.
func (s *session) onAny(use func(*backend.Conn) error) error {
	s.briefly = true
	defer func() { s.briefly = false }()
	return s.withServing(func(node int) error {
		c, g, err := s.borrow(node, node == s.srv.board.View().Leader)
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

// consult runs a transaction that is rolled back, and returns the last value it gave; an
// empty one if the server refused. Nothing of the client's is under way yet.
func (s *session) consult(c *backend.Conn, sql string) (value string, err error) {
	var in wire.Buffer
	in.Attach(make([]byte, 4<<10))
	for _, one := range [...]string{sql, "ROLLBACK"} {
		if _, err := c.Net.Write(wire.AppendQuery(nil, one)); err != nil {
			return "", err
		}
		for ready := false; !ready; {
			typ, size, ok, err := wire.Header(in.Bytes())
			if err != nil || size > maxText {
				return "", &lostError{cause: wire.ErrFraming}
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

// straying are the settings of which RESET makes something else on the held connection than
// it does for the session.
func (s *session) straying() (names []string) {
	for _, from := range [...]map[string]string{s.settings.Brought, s.settings.Begun, s.settings.Others} {
		for name := range from {
			if setting.Settable(name) && s.strays(name) {
				names = append(names, name)
			}
		}
	}
	slices.Sort(names)
	return slices.Compact(names)
}

// inOrder makes a key of settings.
func inOrder(settings map[string]string) string {
	var b strings.Builder
	for _, name := range sortedKeys(settings) {
		b.WriteString(name + "=" + settings[name] + "\x00")
	}
	return b.String()
}

// checkedSettings is the result of tryOn. It expires, because a value may name an object.
type checkedSettings struct {
	told map[string]string
	at   time.Time
}

func (a *account) recall(key string, maxAge time.Duration) (told map[string]string, ok bool) {
	a.mu.Lock()
	defer a.mu.Unlock()
	checked := a.brought[key]
	return checked.told, time.Since(checked.at) < maxAge
}

func (a *account) remember(key string, told map[string]string) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.brought == nil || len(a.brought) >= maxGreetings {
		a.brought = make(map[string]checkedSettings)
	}
	a.brought[key] = checkedSettings{told, time.Now()}
}

// fingerprint tells logins apart whose server connections cannot be shared.
func fingerprint(user string, params []wire.Param) string {
	params = slices.Clone(params)
	slices.SortStableFunc(params, func(a, b wire.Param) int { return strings.Compare(a.Name, b.Name) })
	var b strings.Builder
	b.WriteString(user)
	for _, p := range params {
		b.WriteString("\x00" + p.Name + "\x00" + p.Value)
	}
	return b.String()
}
