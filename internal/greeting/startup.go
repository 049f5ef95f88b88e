package greeting

import (
	"maps"
	"slices"
	"strings"

	"github.com/lsnproxy/lsnproxy/internal/setting"
	"github.com/lsnproxy/lsnproxy/internal/variable"
	"github.com/lsnproxy/lsnproxy/wire"
)

// SplitParams splits the startup parameters into the settings that SET can apply, with
// lower-case names, and the rest, which must be sent when a connection is opened.
func SplitParams(params []wire.Param) (settings map[string]string, rest []wire.Param) {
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

// AddHostToApplicationName appends the client's address to application_name, for pg_stat_activity.
// The port is omitted, so that clients with the same name and host can share connections without a
// SET each time.
func AddHostToApplicationName(settings map[string]string, address string) {
	name := settings["application_name"]
	if name == "" {
		name = "app" // the same default as in PgBouncer
	}
	suffix := " - " + address
	settings["application_name"] = strings.ToValidUTF8(name[:min(len(name), setting.MaxNameLen-len(suffix))], "") + suffix
}

// Fingerprint returns a key that is equal for logins that can share server connections.
func Fingerprint(user string, params []wire.Param) string {
	params = slices.Clone(params)
	slices.SortStableFunc(params, func(a, b wire.Param) int { return strings.Compare(a.Name, b.Name) })
	var b strings.Builder
	b.WriteString(user)
	for _, p := range params {
		b.WriteString("\x00" + p.Name + "\x00" + p.Value)
	}
	return b.String()
}
