package session

import (
	"maps"
	"slices"
	"strings"

	"github.com/lsnproxy/lsnproxy/internal/clientsettings"
	"github.com/lsnproxy/lsnproxy/internal/greeting"
	"github.com/lsnproxy/lsnproxy/internal/setting"
	"github.com/lsnproxy/lsnproxy/pool"
	"github.com/lsnproxy/lsnproxy/route"
	"github.com/lsnproxy/lsnproxy/wire"
)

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
	c := &s.req.Cycle
	if !c.HasExecute || c.FailedWithoutEffect() {
		return nil
	}
	if !clientsettings.HasResetCommand(&c.Class) && s.req.DefaultsUse != setting.IgnoresDefaults {
		// It may be unknown which settings the batch has reset, so query all startup settings once
		// the session is idle.
		s.settings.Dirty = route.Union(s.settings.Dirty, strings.Join(slices.Sorted(maps.Keys(s.settings.Current.Brought)), " "))
	}
	if c.ReadyStatus != wire.InTx {
		return nil
	}
	names, command := s.settings.FindReset(s.held.Conn, &s.req.Class, s.req.DefaultsUse, !s.held.OnLeader)
	if len(names) > 0 && !command {
		var err error
		if names, err = s.querySettingsAtDefault(names); err != nil {
			return err
		}
	}
	if len(names) == 0 {
		return nil
	}
	commands := s.settings.RestoreSQL(&c.Class, names, command)
	if !s.held.OnLeader {
		s.txn.Record().RecordAfterBatch(commands) // a repeated reset gives the other connection's default
	}
	_, err := s.relay.TxnStatus(func() {
		s.req.ForwardParams = true
		for _, sql := range commands {
			s.req.ExtendedQuery(sql)
		}
	})
	return err
}

// querySettingsAtDefault asks the server which of the named settings currently have the connection's
// default value, and returns their names.
func (s *session) querySettingsAtDefault(names []string) (reset []string, err error) {
	err = s.relay.Internally(func() error {
		s.req.ForwardParams = true // an error undoes the transaction's settings
		list, err := s.relay.Value(setting.AtDefaultQuery(names))
		reset = strings.Fields(list)
		return err
	})
	return reset, err
}
