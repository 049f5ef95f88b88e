package connsetup

import (
	"maps"
	"slices"
	"strings"

	"github.com/lsnproxy/lsnproxy/internal/clienterr"
	"github.com/lsnproxy/lsnproxy/internal/clientsettings"
	"github.com/lsnproxy/lsnproxy/internal/relay"
	"github.com/lsnproxy/lsnproxy/internal/request"
	"github.com/lsnproxy/lsnproxy/internal/setting"
	"github.com/lsnproxy/lsnproxy/internal/sqlstate"
	"github.com/lsnproxy/lsnproxy/route"
	"github.com/lsnproxy/lsnproxy/wire"
)

// SyncSettings applies the session's settings to its server connection before the batch runs. The
// SET commands are sent together with the batch if their failure is certain to keep the batch from
// running. Otherwise SyncSettings sends them first and waits for the result.
func SyncSettings(r *relay.Relay, b *request.Batch) error {
	if !r.Queue.PlanSettings() || b.Complete && !b.Class.MayEndTransaction() {
		return nil
	}
	return r.RunSilentQueries(func() error {
		r.Queue.EnsureBuffer()
		r.Queue.AddPendingSettings(false)
		return r.AwaitQueries()
	})
}

// SyncSettingsOnHeldConn applies the startup values that a reset has removed from the held connection. A pinned
// connection must outlast an error, such as a cancel, so there the commands run apart from the batch.
func SyncSettingsOnHeldConn(r *relay.Relay, b *request.Batch) error {
	if r.Held.Pins == route.PinNone {
		return SyncSettings(r, b)
	}
	c, current := r.Held.Conn, r.Held.Conn.Set
	if !r.Queue.PlanSettings() {
		return nil
	}
	change := r.Queue.Pending
	r.Queue.Pending = nil
	err := applySettingsAlone(r, change)
	if e, ok := clienterr.AsNonFatal(err); ok && e.Code == sqlstate.InsufficientPrivilege {
		change.ApplyAsLogin(current, c.Set)
		err = applySettingsAlone(r, change)
	}
	if err != nil {
		c.Settings, c.Set = nil, current
	}
	return err
}

// applySettingsAlone applies a change and waits for the result. It returns the server's error as a *wire.Error.
func applySettingsAlone(r *relay.Relay, change *setting.Change) error {
	return r.RunQueries(func() error {
		for _, sql := range change.StandaloneQueries() {
			if _, err := r.QueryValue(sql); err != nil {
				return err
			}
			if r.Request.ErrorResponse != nil {
				return wire.DecodeError(r.Request.ErrorResponse)
			}
		}
		return nil
	})
}

// RestoreStartupDefaults restores the client's startup values of settings that the batch has reset
// inside a transaction. Outside a transaction this is not needed, because the session's settings
// are applied again before the next statement.
func RestoreStartupDefaults(r *relay.Relay) error {
	c := &r.Request.Cycle
	if !c.HasExecute || c.FailedWithoutEffect() {
		return nil
	}
	if !clientsettings.HasResetCommand(&c.Class) && r.Request.DefaultsUse != setting.IgnoresDefaults {
		// It may be unknown which settings the batch has reset, so query all startup settings once
		// the session is idle.
		r.Settings.Dirty = route.Union(r.Settings.Dirty, strings.Join(slices.Sorted(maps.Keys(r.Settings.Current.Brought)), " "))
	}
	if c.ReadyStatus != wire.InTx {
		return nil
	}
	names, command := r.Settings.FindReset(r.Held.Conn, &r.Request.Class, r.Request.DefaultsUse, !r.Held.OnLeader)
	if len(names) > 0 && !command {
		var err error
		if names, err = querySettingsAtDefault(r, names); err != nil {
			return err
		}
	}
	if len(names) == 0 {
		return nil
	}
	commands := r.Settings.RestoreSQL(&c.Class, names, command)
	if !r.Held.OnLeader {
		r.Txn.Record().RecordAfterBatch(commands) // a repeated reset gives the other connection's default
	}
	_, err := r.QueryTxnStatus(func() {
		r.Request.ForwardParams = true
		for _, sql := range commands {
			r.Request.ExtendedQuery(sql)
		}
	})
	return err
}

// querySettingsAtDefault asks the server which of the named settings currently have the connection's
// default value, and returns their names.
func querySettingsAtDefault(r *relay.Relay, names []string) (reset []string, err error) {
	err = r.RunQueries(func() error {
		r.Request.ForwardParams = true // an error undoes the transaction's settings
		list, err := r.QueryValue(setting.AtDefaultQuery(names))
		reset = strings.Fields(list)
		return err
	})
	return reset, err
}
