package session

import (
	"bytes"
	"maps"
	"slices"
	"strings"

	"github.com/lsnproxy/lsnproxy/internal/clientsettings"
	"github.com/lsnproxy/lsnproxy/internal/greeting"
	"github.com/lsnproxy/lsnproxy/internal/setting"
	"github.com/lsnproxy/lsnproxy/internal/txn"
	"github.com/lsnproxy/lsnproxy/pool"
	"github.com/lsnproxy/lsnproxy/route"
	"github.com/lsnproxy/lsnproxy/wire"
)

// checkIfBatchUsesStartupDefaults sets s.defaultsUse according to whether the current batch reads or resets the
// defaults of the client's startup settings.
func (s *session) checkIfBatchUsesStartupDefaults() {
	s.defaultsUse = setting.IgnoresDefaults
	startupSettings, class := s.settings.Current.Brought, &s.cycle.class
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
	for _, name := range slices.Sorted(maps.Keys(s.settings.Current.Brought)) {
		params = append(params, wire.Param{Name: name, Value: s.settings.Current.Brought[name]})
	}
	r.Login.Params, r.Fingerprint = params, greeting.Fingerprint(r.Login.User, params)
}

// restoreStartupDefaults restores the client's startup values of settings that the batch has reset
// inside a transaction. Outside a transaction this is not needed, because the session's settings
// are applied again before the next statement.
func (s *session) restoreStartupDefaults() error {
	c := &s.cycle
	if !c.hasExecute || c.failedWithoutEffect() {
		return nil
	}
	if !clientsettings.HasResetCommand(&c.class) && s.defaultsUse != setting.IgnoresDefaults {
		// It may be unknown which settings the batch has reset, so query all startup settings once
		// the session is idle.
		s.settings.Dirty = route.Union(s.settings.Dirty, strings.Join(slices.Sorted(maps.Keys(s.settings.Current.Brought)), " "))
	}
	if c.ReadyStatus != wire.InTx {
		return nil
	}
	names, command := s.settings.FindReset(s.held.Conn, &s.cycle.class, s.defaultsUse, !s.held.OnLeader)
	if len(names) > 0 && !command {
		var err error
		if names, err = s.querySettingsAtDefault(names); err != nil {
			return err
		}
	}
	if len(names) == 0 {
		return nil
	}
	commands := s.settings.RestoreSQL(&c.class, names, command)
	if !s.held.OnLeader {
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

// mayRestoreWithQuery reports whether restoreStartupDefaults may run a query after the batch, and not only SET.
func (s *session) mayRestoreWithQuery() bool {
	names, command := s.settings.FindReset(s.held.Conn, &s.cycle.class, s.defaultsUse, !s.held.OnLeader)
	return s.cycle.hasExecute && slices.ContainsFunc(names, func(name string) bool {
		base, _ := s.settings.Current.Base(name)
		return !command || !strings.HasPrefix(setting.RestoreSQL(name, base, false, true), "SET ")
	})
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
