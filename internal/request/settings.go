package request

import (
	"bytes"
	"slices"
	"strings"

	"github.com/lsnproxy/lsnproxy/internal/setting"
	"github.com/lsnproxy/lsnproxy/internal/txn"
	"github.com/lsnproxy/lsnproxy/route"
	"github.com/lsnproxy/lsnproxy/wire"
)

// This file tells what a batch does to the session's settings, and what it needs of them.

// MayChangeSettings reports whether the session's settings may have changed by the time the current
// request finishes.
func (r *Request) MayChangeSettings() bool {
	return r.Settings.Dirty != "" || r.Class.Sets != "" || r.ParamReported
}

// SettingsToQueryNow returns the subset of the given settings whose values must be queried from the
// server now. If the batch has statements that await a catalog reload, it leaves out the wildcard
// route.AnySetting, so that query is postponed.
func (r *Request) SettingsToQueryNow(sets string) string {
	if r.HasUnresolved() {
		return route.Without(sets, route.AnySetting)
	}
	return sets
}

// IsStandaloneSet reports whether the batch is a single SET outside a transaction. The proxy's
// query for the new values can then assume that the settings were set; if the SET fails, the
// query's result is ignored.
func (r *Request) IsStandaloneSet(class *route.Class) bool {
	return !r.Txn.IsOnServer() && r.HasBind && r.HasExecute && r.Settings.Dirty == "" && class.Reason == route.ReasonSetting && class.Reset == route.ResetNone
}

// IsFailedSet reports whether the batch was a single SET that failed. In that case no setting has
// changed, and the setting's name may be invalid.
func (r *Request) IsFailedSet() bool {
	c := &r.Cycle
	return !r.Txn.IsOnServer() && c.HasExecute && c.FailedWithoutEffect() && !c.Class.Multi && c.Class.Reason == route.ReasonSetting
}

// ResetSettingsPredicate returns a function that reports whether the batch is known to have reset a setting
// to the connection's default. For a custom setting that the client did not send at startup, the
// function returns false, because the value must be queried.
func (r *Request) ResetSettingsPredicate() func(name string) bool {
	class := r.Class
	succeeded := !r.Txn.IsOnServer() && r.HasExecute && !class.Multi && !r.Failed
	return func(name string) bool {
		role := name == "role" || name == "session_authorization"
		switch {
		case !succeeded || strings.Contains(name, ".") && r.Settings.Current.Brought[name] == "":
			return false
		case class.Reset == route.ResetDiscardAll:
			return true
		default:
			return class.Reset == route.ResetSettings && (class.Name == name || class.Name == "" && !role)
		}
	}
}

// FindDefaultsUse sets r.DefaultsUse according to whether the current batch reads or resets the
// defaults of the client's startup settings.
func (r *Request) FindDefaultsUse() {
	r.DefaultsUse = setting.IgnoresDefaults
	startupSettings, class := r.Settings.Current.Brought, &r.Class
	_, hasAppName := startupSettings["application_name"]
	if len(startupSettings) == 0 || hasAppName && len(startupSettings) == 1 && !txn.MaySetLocalSettings(class) {
		return
	}
	var texts [][]byte
	var scan textScan
	for i := range r.Steps {
		switch st := &r.Steps[i]; {
		case st.Type == wire.Query && st.Size > 0 && st.Off+st.Size <= r.Client.In.Len():
			texts = append(texts, wire.Body(r.Client.In.Bytes()[st.Off:st.Off+st.Size]))
		case st.Type == wire.Bind && st.Stmt != nil:
			text, ok := scan.next(st.Stmt)
			if !ok && (class.Sets != "" || class.Reset != route.ResetNone) {
				r.DefaultsUse = setting.ReadsDefaults
				return
			} else if !ok || text == nil {
				text = []byte(txn.SnapshotSQL) // it resets nothing new, but may use what was reset
			}
			texts = append(texts, text)
		}
	}
	r.DefaultsUse = setting.ClassifyDefaultsUse(bytes.Join(texts, []byte(";")), startupSettings)
}

// mayRestoreWithQuery reports whether RestoreStartupDefaults may run a query after the batch, and not only SET.
func (r *Request) mayRestoreWithQuery() bool {
	names, command := r.Settings.FindReset(r.Held.Conn, &r.Class, r.DefaultsUse, !r.Held.OnLeader)
	return r.HasExecute && slices.ContainsFunc(names, func(name string) bool {
		base, _ := r.Settings.Current.Base(name)
		return !command || !strings.HasPrefix(setting.RestoreSQL(name, base, false, true), "SET ")
	})
}

// CatalogWithMissingLibraries returns the database's catalog if the batch may read settings that its libraries define,
// and the held connection has not loaded them. Otherwise it returns nil.
func (r *Request) CatalogWithMissingLibraries() *route.Catalog {
	names := r.Class.Reads
	if names == "" || r.Txn.ServerStatus() == wire.Failed {
		return nil
	}
	catalog := r.DB.LastLoad().Catalog
	if catalog == nil || !catalog.HasLibraryTypes() || r.Held.Conn.LibrariesOf == catalog.ID() {
		return nil
	}
	for name := range strings.FieldsSeq(names) {
		if r.Settings.Current.Values[name] == "" {
			return catalog
		}
	}
	return nil
}

// MayHideSettings reports whether the batch may change settings in a way that the transaction's record cannot show.
func (r *Request) MayHideSettings(b *Batch) bool {
	if b.Class.Reason != route.ReasonSessionState {
		return false
	}
	entry := txn.EntryFor(&b.Class, []byte(r.FirstText()))
	return entry.IsHidden()
}
