package clientsettings

import (
	"maps"
	"slices"
	"strings"

	"github.com/lsnproxy/lsnproxy/backend"
	"github.com/lsnproxy/lsnproxy/internal/setting"
	"github.com/lsnproxy/lsnproxy/route"
)

// On a direct connection, the client's startup settings are the defaults that RESET restores. A
// pooled connection has other defaults, and no command can change them. So a batch that reads a
// default, or resets a setting and then runs more statements, acquires a connection that was opened
// with the client's settings. If the session already holds a connection, the proxy restores the
// value after the batch.

// FindReset returns the settings that the batch may reset to a default that is not the client's. If command is
// true, it certainly resets them.
func (s *State) FindReset(c *backend.Conn, class *route.Class, use setting.DefaultsUse, mayMove bool) (names []string, command bool) {
	form := classifyReset(class, use)
	if form == noReset {
		return nil, false
	}
	command = form == resetCommand
	return selectResetSettings(form, class, s.withDifferentDefault(c, command && mayMove)), command
}

// withDifferentDefault returns the settings for which RESET on the held connection would not restore
// the session's default. With mayMove it adds all startup settings, whose defaults may differ on another connection.
func (s *State) withDifferentDefault(c *backend.Conn, mayMove bool) (names []string) {
	for _, from := range [...]map[string]string{s.Current.Brought, s.Current.Begun, s.Current.Others} {
		for name := range from {
			if _, atStartup := s.Current.Brought[name]; setting.IsSettable(name) && (atStartup && mayMove || s.connDefaultDiffers(c, name)) {
				names = append(names, name)
			}
		}
	}
	slices.Sort(names)
	return slices.Compact(names)
}

// RestoreSQL returns the commands that give the named settings the client's defaults again, after a reset in a transaction.
func (s *State) RestoreSQL(class *route.Class, names []string, command bool) []string {
	var commands []string
	for _, name := range names {
		base, _ := s.Current.Base(name)
		// The restored value must last as long as the reset does. If the session has the default anyway, a
		// session-wide SET is right in both cases.
		sessionWide := outlastsTxn(class, name) || !class.Local && !resetsByName(class, name) && s.Current.Of(name) == base
		if sessionWide {
			s.Dirty = route.Union(s.Dirty, name)
		}
		commands = append(commands, setting.RestoreSQL(name, base, !sessionWide, command))
	}
	return commands
}

// resetForm says how a batch may have reset settings.
type resetForm uint8

const (
	resetInText  resetForm = iota // any of its statements may have done so
	resetInCall                   // only a function that it calls may have done so
	resetCommand                  // it is a single RESET, DISCARD ALL or SET LOCAL ... TO DEFAULT
	noReset
)

// classifyReset returns how a batch of this class, whose text makes the given use of defaults, may have reset settings.
func classifyReset(class *route.Class, use setting.DefaultsUse) resetForm {
	singleSet := !class.Multi && class.Reason == route.ReasonSetting
	switch resets := HasResetCommand(class); {
	case !class.Multi && resets, singleSet && class.Resets != "":
		return resetCommand
	case singleSet: // the words in the text of any other single SET do not matter
		return noReset
	case resets || use != setting.IgnoresDefaults:
		return resetInText
	case !class.Multi && class.Sets != "", class.Resets != "":
		return resetInCall
	}
	return noReset
}

// MayReset reports whether FindReset may find anything.
func MayReset(class *route.Class, use setting.DefaultsUse) bool {
	return classifyReset(class, use) != noReset
}

// selectResetSettings returns those of the named settings that a batch of this form and class may have reset.
// It modifies names.
func selectResetSettings(form resetForm, class *route.Class, names []string) []string {
	changed := strings.Fields(class.Sets)
	allListed := !class.Local && !class.Unknown() && class.Pin&route.PinSetting == 0 && !slices.Contains(changed, route.AllSettings)
	return slices.DeleteFunc(names, func(name string) bool {
		// A custom setting that the client has given the connection's default looks like one that was reset.
		custom, listed := strings.Contains(name, "."), slices.Contains(changed, name)
		switch {
		case form == resetCommand:
			return class.Name != "" && name != class.Name
		case resetsByName(class, name):
			return false
		case form == resetInCall:
			return class.Multi || !listed || custom && !class.UserCode
		}
		return custom && allListed && !listed
	})
}

// resetsByName reports whether statements of this class, or their code, have a reset of the named setting or RESET ALL.
func resetsByName(class *route.Class, name string) bool {
	return route.HasSetting(class.Resets, name) || route.HasSetting(class.Resets, route.AllSettings)
}

// outlastsTxn reports whether statements of this class may have reset the named setting beyond the transaction.
func outlastsTxn(class *route.Class, name string) bool {
	// Even without a catalog, Sets lists a reset by name that is not local, unless that list was too long.
	scopeKnown := resetsByName(class, name) && class.Pin&route.PinSetting == 0
	return slices.ContainsFunc(strings.Fields(class.Sets), func(changed string) bool {
		return changed == name || changed == route.AllSettings || changed == route.AnySetting && HasResetCommand(class) && !scopeKnown
	})
}

// HasResetCommand reports whether statements of this class may include RESET or DISCARD ALL. The class of several
// statements keeps only the widest kind of reset.
func HasResetCommand(class *route.Class) bool {
	return class.Reset == route.ResetSettings || class.Reset == route.ResetDiscardAll || class.Multi && class.Reset != route.ResetNone
}

// CustomResetBy returns the custom startup settings for which resetsByName holds.
func (s *State) CustomResetBy(class *route.Class) []string {
	if class.Resets == "" {
		return nil
	}
	return slices.DeleteFunc(slices.Sorted(maps.Keys(s.Current.Brought)), func(name string) bool { return !strings.Contains(name, ".") || !resetsByName(class, name) })
}
