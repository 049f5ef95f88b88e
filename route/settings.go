package route

import (
	"slices"
	"strings"

	"github.com/lsnproxy/lsnproxy/route/internal/lex"
)

// AllSettings is a special entry in a statement's list of changed settings (Class.Sets). It stands
// for every setting of the session, as in RESET ALL.
const AllSettings = "all"

// AnySetting is a special entry in a statement's list of changed settings (Class.Sets). It means
// that any setting may change, because the statement calls a function that is not in the catalog.
const AnySetting = "?"

// ConstantSettings lists the settings that decide what the constants of a statement mean when a server
// analyzes it. It must not be modified.
var ConstantSettings = []string{
	"array_nulls", "backslash_quote", "datestyle", "intervalstyle", "lc_monetary", "standard_conforming_strings", "timezone",
	"timezone_abbreviations", "transform_null_equals", "xmloption",
}

// isConstantSetting reports whether name is one of ConstantSettings, or the encoding in which a server reads
// the constants. A computed name does not count, because applications with row security pass one to set_config
// in every transaction.
func isConstantSetting(name string) bool {
	return name == "client_encoding" || slices.Contains(ConstantSettings, name)
}

// includesConstantSetting reports whether isConstantSetting holds for a name in a list like Class.Sets.
func includesConstantSetting(list string) bool {
	for name := range strings.FieldsSeq(list) {
		if name == AllSettings || isConstantSetting(name) {
			return true
		}
	}
	return false
}

// MaxSettingsLen limits the length in bytes of a list of settings. A session that changes more keeps
// its connection (PinSetting), and a statement that reads more runs on the leader.
const MaxSettingsLen = 4 << 10

// maxObjectSettingsLen limits the settings that the objects of one statement add to its list. With more, it
// counts as dynamic SQL. The objects may be another tenant's, and must not fill the list until the session is pinned.
const maxObjectSettingsLen = 1 << 10

// Union merges two lists of settings in the form of Class.Sets: sorted names separated by spaces. It
// takes linear time, and allocates only if b adds a name to a.
func Union(a, b string) string {
	switch {
	case b == "" || a == b:
		return a
	case a == "":
		return b
	}
	var merged strings.Builder
	copied, at := 0, 0 // offsets in a: the end of what merged has, and the first name that is not less than b's
	for name := range strings.SplitSeq(b, " ") {
		next := ""
		for ; at < len(a); at += len(next) + 1 {
			if next, _, _ = strings.Cut(a[at:], " "); next >= name {
				break
			}
		}
		if at < len(a) && next == name {
			continue
		}
		if merged.Len() == 0 {
			merged.Grow(len(a) + len(b) + 2)
		}
		if end := min(at, len(a)+1); end > copied {
			merged.WriteString(a[copied : end-1])
			merged.WriteByte(' ')
			copied = end
		}
		merged.WriteString(name)
		merged.WriteByte(' ')
	}
	switch {
	case merged.Len() == 0:
		return a
	case copied >= len(a):
		return merged.String()[:merged.Len()-1]
	}
	merged.WriteString(a[copied:])
	return merged.String()
}

// unionOfResets merges two lists in the form of Class.Resets. It returns a if the result would be too long.
func unionOfResets(a, b string) string {
	if both := Union(a, b); len(both) <= maxObjectSettingsLen {
		return both
	}
	return a
}

// resetOf returns Class.Resets for a reset of one setting. An empty name is a computed one.
func resetOf(name string) string {
	if names, ok := settingsChangedBy(name); ok {
		return names
	}
	return ""
}

// limitSettings shortens the lists of settings and schemas that exceed MaxSettingsLen.
func (c *Class) limitSettings() {
	if len(c.Sets) > MaxSettingsLen {
		c.Sets, c.Pin, c.ScopedPin = AnySetting, c.Pin|PinSetting, c.ScopedPin&^PinSetting
	}
	if len(c.PinSchemas) > MaxSettingsLen {
		c.ScopedPin, c.PinSchemas = PinNone, ""
	}
	if len(c.Reads) > MaxSettingsLen {
		c.Reads = unlistedSettings
	}
}

// unlistedSettings stands in Class.Reads for settings that are too many to list. No session has set
// it, so the statement runs on the leader.
const unlistedSettings = "?"

// mergeSettings returns the Union of two lists, and counts the work.
func (w *sqlClassifier) mergeSettings(a, b string) string {
	if b == "" || !w.budget.spendBytes(mergeCost(a, b)) {
		return a
	}
	return Union(a, b)
}

// mergeCost returns the cost of a Union in copied bytes. Comparing names is slower than copying them.
func mergeCost(a, b string) int {
	if b == "" {
		return 0
	}
	return 4 * (len(a) + len(b))
}

// HasSetting reports whether a list in the form of Class.Sets has the name. It searches by
// halves, because it can run for each statement, and a client can make the list long.
func HasSetting(list, name string) bool {
	for list != "" {
		start := strings.LastIndexByte(list[:len(list)/2], ' ') + 1
		switch middle, rest, _ := strings.Cut(list[start:], " "); {
		case middle == name:
			return true
		case middle < name:
			list = rest
		default:
			list = list[:max(start-1, 0)]
		}
	}
	return false
}

// Without returns a list of settings with name removed.
func Without(list, name string) string {
	if !slices.Contains(strings.Fields(list), name) {
		return list
	}
	return strings.Join(slices.DeleteFunc(strings.Fields(list), func(s string) bool { return s == name }), " ")
}

// characteristicSettings lists the settings that SET SESSION CHARACTERISTICS may change.
const characteristicSettings = "default_transaction_deferrable default_transaction_isolation default_transaction_read_only"

// settingsChangedBy returns the settings that change when the given setting is set or reset, and
// whether they can be restored on another connection. The name must be in lower case. A setting can
// be restored if its name needs no escaping and SHOW can return its value.
func settingsChangedBy(name string) (string, bool) {
	switch name {
	case "session_authorization": // also resets the role
		return "role session_authorization", true
	case "seed": // SHOW cannot return the seed
		return "", false
	}
	plain := name != "" && len(name) <= lex.MaxName && strings.Trim(name, safeNameBytes) == ""
	return name, plain
}

// safeNameBytes are the bytes of setting names that need no escaping in any encoding.
const safeNameBytes = "abcdefghijklmnopqrstuvwxyz0123456789_.$"

// recordSettingChange records that the statement changes a setting beyond the end of the
// transaction.
func (w *sqlClassifier) recordSettingChange(name string) {
	names, ok := settingsChangedBy(name)
	if !ok {
		w.addPin(PinSetting)
		return
	}
	w.class.Sets = w.mergeSettings(w.class.Sets, names)
}

// isCustomSetting reports whether a lower-case name is a custom setting ("Customized Options" in
// PostgreSQL's manual). An extension's settings have the same form.
func isCustomSetting(name string) bool {
	_, ok := settingsChangedBy(name)
	return ok && strings.Contains(name, ".")
}

// recordSettingRead records the setting that current_setting or SHOW reads. It returns false if the
// setting must be read on the leader.
func (w *sqlClassifier) recordSettingRead(name string) bool {
	if !isCustomSetting(name) {
		w.class.ReadsModes = w.class.ReadsModes || isModeSetting(name)
		return nodeIndependentSettings[name].reason == ReasonRead
	}
	w.class.Reads = w.mergeSettings(w.class.Reads, name)
	return true
}

// portableSettings are settings that a follower accepts and checks as the leader does.
var portableSettings = newEffectTable(map[effect]string{
	noEffect: `application_name bytea_output client_min_messages datestyle extra_float_digits
		idle_in_transaction_session_timeout intervalstyle lock_timeout search_path statement_timeout timezone work_mem`,
})

// SetsOnAnyServer reports whether the statement only changes settings (Class.SetsOnly) and may run
// on a follower outside a transaction.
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
