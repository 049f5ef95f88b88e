package session

import (
	"bytes"
	"slices"
	"strings"

	"github.com/lsnproxy/lsnproxy/internal/setting"
	"github.com/lsnproxy/lsnproxy/internal/txn"
	"github.com/lsnproxy/lsnproxy/pool"
	"github.com/lsnproxy/lsnproxy/route"
	"github.com/lsnproxy/lsnproxy/wire"
)

// On a direct connection, the client's startup settings are the defaults that RESET restores. A
// pooled connection has other defaults, and no command can change them. So a batch that reads a
// default, or resets a setting and then runs more statements, acquires a connection that was opened
// with the client's settings. If the session already holds a connection, the proxy restores the
// value after the batch.

// checkIfBatchUsesStartupDefaults sets s.defaultsUse according to whether the current batch reads or resets the
// defaults of the client's startup settings.
func (s *session) checkIfBatchUsesStartupDefaults() {
	s.defaultsUse = setting.IgnoresDefaults
	startupSettings, class := s.settings.Brought, &s.cycle.class
	_, hasAppName := startupSettings["application_name"]
	if len(startupSettings) == 0 || hasAppName && len(startupSettings) == 1 && !txn.MaySetLocalSettings(class) {
		return
	}
	var texts [][]byte
	var scan textScan
	for i := range s.cycle.Steps {
		switch st := &s.cycle.Steps[i]; {
		case st.Type == wire.Query && st.Size > 0 && st.Off+st.Size <= s.front.In.Len():
			texts = append(texts, wire.Body(s.front.In.Bytes()[st.Off:st.Off+st.Size]))
		case st.Type == wire.Bind && st.Stmt != nil:
			text, ok := scan.next(st.Stmt)
			if !ok && (class.Sets != "" || class.Reset != route.ResetNone) {
				s.defaultsUse = setting.ReadsDefaults
				return
			} else if !ok || text == nil {
				text = []byte(txn.SnapshotSQL) // it resets nothing new, but may use what was reset
			}
			texts = append(texts, text)
		}
	}
	s.defaultsUse = setting.ClassifyDefaultsUse(bytes.Join(texts, []byte(";")), startupSettings)
}

// addStartupSettingsToRequest changes the pool request r to ask for a connection that was opened with
// the client's startup settings.
func (s *session) addStartupSettingsToRequest(r *pool.Request) {
	params := slices.Clone(r.Login.Params)
	for _, name := range sortedKeys(s.settings.Brought) {
		params = append(params, wire.Param{Name: name, Value: s.settings.Brought[name]})
	}
	r.Login.Params, r.Fingerprint = params, loginFingerprint(r.Login.User, params)
}

// restoreStartupDefaults restores the client's startup values of settings that the batch has reset
// inside a transaction. Outside a transaction this is not needed, because the session's settings
// are applied again before the next statement.
func (s *session) restoreStartupDefaults() error {
	c := &s.cycle
	if !c.hasExecute || c.failedWithoutEffect() {
		return nil
	}
	if !mayResetSettings(&c.class) && s.defaultsUse != setting.IgnoresDefaults {
		// It may be unknown which settings the batch has reset, so query all startup settings once
		// the session is idle.
		s.dirtySettings = route.Union(s.dirtySettings, strings.Join(sortedKeys(s.settings.Brought), " "))
	}
	if c.ReadyStatus != wire.InTx {
		return nil
	}
	names, command := s.findResetSettings()
	if len(names) > 0 && !command {
		var err error
		if names, err = s.querySettingsAtDefault(names); err != nil {
			return err
		}
	}
	if len(names) == 0 {
		return nil
	}
	var commands []string
	for _, name := range names {
		base, _ := s.settings.Base(name)
		// The restored value must last as long as the reset does. If the session has the default anyway, a
		// session-wide SET is right in both cases.
		sessionWide := outlastsTxn(&c.class, name) || !c.class.Local && !resetsByName(&c.class, name) && s.settings.Of(name) == base
		if sessionWide {
			s.dirtySettings = route.Union(s.dirtySettings, name)
		}
		commands = append(commands, setting.RestoreSQL(name, base, !sessionWide, command))
	}
	if !s.onLeader {
		s.txn.Record().RecordAfterBatch(commands) // a repeated reset gives the other connection's default
	}
	_, err := s.queryTxnStatus(func() {
		s.cycle.forwardParams = true
		for _, sql := range commands {
			s.cycle.ExtendedQuery(sql)
		}
	})
	return err
}

// findResetSettings returns the settings that the batch may reset to a default that is not the client's. If command is
// true, it certainly resets them.
func (s *session) findResetSettings() (names []string, command bool) {
	class := &s.cycle.class
	form := classifyReset(class, s.defaultsUse)
	if form == noReset {
		return nil, false
	}
	command = form == resetCommand
	return selectResetSettings(form, class, s.settingsWithDifferentDefault(command && !s.onLeader)), command
}

// mayRestoreWithQuery reports whether restoreStartupDefaults may run a query after the batch, and not only SET.
func (s *session) mayRestoreWithQuery() bool {
	names, command := s.findResetSettings()
	return s.cycle.hasExecute && slices.ContainsFunc(names, func(name string) bool {
		base, _ := s.settings.Base(name)
		return !command || !strings.HasPrefix(setting.RestoreSQL(name, base, false, true), "SET ")
	})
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
	switch resets := mayResetSettings(class); {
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
		return changed == name || changed == route.AllSettings || changed == route.AnySetting && mayResetSettings(class) && !scopeKnown
	})
}

// mayResetSettings reports whether statements of this class may include RESET or DISCARD ALL. The class of several
// statements keeps only the widest kind of reset.
func mayResetSettings(class *route.Class) bool {
	return class.Reset == route.ResetSettings || class.Reset == route.ResetDiscardAll || class.Multi && class.Reset != route.ResetNone
}

// querySettingsAtDefault asks the server which of the named settings currently have the connection's
// default value, and returns their names.
func (s *session) querySettingsAtDefault(names []string) (reset []string, err error) {
	err = s.queryBeforeBatch(func() error {
		s.cycle.forwardParams = true // an error undoes the transaction's settings
		list, err := s.queryValue(setting.AtDefaultQuery(names))
		reset = strings.Fields(list)
		return err
	})
	return reset, err
}

// customSettingsResetByBatch returns the custom startup settings for which resetsByName holds.
func (s *session) customSettingsResetByBatch() []string {
	class := &s.cycle.class
	if class.Resets == "" || !s.cycle.hasExecute {
		return nil
	}
	return slices.DeleteFunc(sortedKeys(s.settings.Brought), func(name string) bool { return !strings.Contains(name, ".") || !resetsByName(class, name) })
}
