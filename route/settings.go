package route

import (
	"slices"
	"strings"

	"github.com/lsnproxy/lsnproxy/route/internal/lex"
)

// AllSettings stands in Class.Sets for whatever the session has set: RESET ALL.
const AllSettings = "all"

// AnySetting stands in Class.Sets for what is not told: a function is called that
// the catalog does not know.
const AnySetting = "?"

// Union joins two lists of settings as Class has them: names in order, separated
// by blanks.
func Union(a, b string) string {
	switch {
	case b == "" || a == b:
		return a
	case a == "":
		return b
	}
	names := append(strings.Fields(a), strings.Fields(b)...)
	slices.Sort(names)
	return strings.Join(slices.Compact(names), " ")
}

// Without takes a name out of a list of settings.
func Without(list, name string) string {
	if !slices.Contains(strings.Fields(list), name) {
		return list
	}
	return strings.Join(slices.DeleteFunc(strings.Fields(list), func(s string) bool { return s == name }), " ")
}

// characteristicSettings are what SET SESSION CHARACTERISTICS may set.
const characteristicSettings = "default_transaction_deferrable default_transaction_isolation default_transaction_read_only"

// settingsChangedBy returns what a statement changes that sets or resets the named
// setting, in lower case, and whether the setting can be carried to another
// connection: its value has to be told by SHOW, and its name to be plain.
func settingsChangedBy(name string) (string, bool) {
	switch name {
	case "session_authorization": // ends SET ROLE, too
		return "role session_authorization", true
	case "seed": // SHOW tells nothing of it
		return "", false
	}
	plain := name != "" && len(name) <= lex.MaxName && strings.Trim(name, safeNameBytes) == ""
	return name, plain
}

// safeNameBytes are the bytes of names that need no care in whatever encoding.
const safeNameBytes = "abcdefghijklmnopqrstuvwxyz0123456789_.$"

// recordSettingChange notes that the statement changes a setting for longer than a transaction.
func (w *walker) recordSettingChange(name string) {
	names, ok := settingsChangedBy(name)
	if !ok {
		w.addPin(PinSetting)
		return
	}
	w.class.Sets = Union(w.class.Sets, names)
}

// isCustomSetting reports whether a name, in lower case, is one of a setting that
// sessions make for themselves ("Customized Options" in the manual). An
// extension's looks alike.
func isCustomSetting(name string) bool {
	_, ok := settingsChangedBy(name)
	return ok && strings.Contains(name, ".")
}

// recordSettingRead notes the setting that current_setting or SHOW asks for. It reports
// false if only the leader can tell.
func (w *walker) recordSettingRead(name string) bool {
	if !isCustomSetting(name) {
		return nodeIndependentSettings[name].reason == ReasonRead
	}
	w.class.Reads = Union(w.class.Reads, name)
	return true
}

// portableSettings are settings that a follower accepts and checks as the leader does.
var portableSettings = newEffectTable(map[effect]string{
	noEffect: `application_name bytea_output client_min_messages datestyle extra_float_digits
		idle_in_transaction_session_timeout intervalstyle lock_timeout search_path statement_timeout timezone work_mem`,
})

// SetsOnAnyServer reports whether the statement is SetsOnly and may run on a follower, outside a
// transaction.
func (c *Class) SetsOnAnyServer() bool {
	if !c.SetsOnly || c.Local || c.Sets == "" || c.Reads != "" {
		return false
	}
	for name := range strings.FieldsSeq(c.Sets) {
		if _, ok := portableSettings[name]; !ok {
			return false
		}
	}
	return true
}
