package outbound

import (
	"github.com/lsnproxy/lsnproxy/backend"
	"github.com/lsnproxy/lsnproxy/internal/clientsettings"
	"github.com/lsnproxy/lsnproxy/internal/exchange"
	"github.com/lsnproxy/lsnproxy/internal/setting"
	"github.com/lsnproxy/lsnproxy/internal/sqltext"
)

// A session's settings are an immutable value, and each connection points to the value that was
// last applied to it. If the two pointers are equal, there is nothing to apply. Otherwise the SET
// commands precede the next statement in the same network write, in their own transaction, which is
// begun with the extended protocol. If a command fails, the statement is skipped or finds the
// transaction aborted, so no statement ever runs with another session's role. If the batch could
// end that transaction, or is not yet complete, the proxy first waits for the responses to the SET
// commands.
//
// If the settings cannot be applied, the connection is discarded, unless it is pinned. A read then moves
// to another node. On the leader, another connection is tried before the client gets the error.

// PlanSettings records the session's settings as those of its connection, and stores the commands that make
// them so in q.Pending. It reports whether there are any.
func (q *Queue) PlanSettings() bool {
	c := q.Held.Conn
	reset, discardPlans := q.Reuse.Claim(), q.Reuse.MustDiscardPlans(c)
	if c.Settings == q.Settings.Current && !reset && !discardPlans {
		return false
	}
	want := q.Settings.WantedOn(c, q.Rejected)
	var p setting.Change
	current := c.Set
	q.Request.ResetsConn = reset
	if reset || q.SettingsDenied && c.Triggered == nil { // a reset would remove a login trigger's custom settings
		q.Held.Counters.ServerResets.Add(1)
		p, c.Writer, current = setting.DiffAfterReset(want, q.Held.OnLeader), 0, nil
	} else {
		p = setting.Diff(current, want)
	}
	if q.Settings.Current.NeedsRole && len(p.Commands) > 0 {
		p.ApplyAsRole(q.Settings.Current.ChangedAs, current, want)
		c.RanUserCode = true // the next session may not be able to undo the settings one by one
	}
	if discardPlans {
		p.DiscardPlans()
		c.Plans = backend.Plans{DiscardedAt: backend.Tick()}
	}
	q.Request.PreviousSettings = c.Set
	c.Settings, c.Set = q.Settings.Current, want
	clientsettings.RecordCustomOnConn(c)
	if p.Empty() {
		return false
	}
	q.Held.Counters.SettingsSyncs.Add(1)
	q.Pending = &p
	return true
}

// beginSettingsTxn begins the transaction in which a session's settings are applied to a connection. It is sent
// without a Sync. If BEGIN fails, the server skips the following
// messages. If a later command fails, the client's statement finds the transaction aborted. So a
// statement never runs with the wrong settings. The explicit isolation level overrides a stricter
// default.
const beginSettingsTxn = "BEGIN ISOLATION LEVEL READ COMMITTED"

// AddPendingSettings queues the commands that apply the session's settings to the connection.
// beforeQuery is true if a Query message follows immediately.
func (q *Queue) AddPendingSettings(beforeQuery bool) {
	p, c := q.Pending, &q.Request.Cycle
	q.Pending = nil
	switch {
	case p.Immediate && !c.Internal && !c.AwaitingSync && !c.InReadOnlyBlock && !q.Txn.IsOnServer() && sqltext.IsRead(c.Class.Kind) && !(beforeQuery && q.Held.ServerKeepsImplicitTxn()):
		q.queueSettingsInReadTxn(p.Commands)
	case p.ChangesOnlyApplicationName():
		c.Query(p.Commands[0], exchange.Step{Purpose: exchange.PurposeSetApplicationName})
	default:
		c.UnnamedCommand(beginSettingsTxn, exchange.PurposeSyncSettings)
		for _, sql := range p.Queries() {
			c.Query(sql, exchange.Step{Purpose: exchange.PurposeSyncSettings})
		}
	}
}

// queueSettingsInReadTxn queues the commands that apply the session's settings so that they run in
// the implicit transaction of the following read. This saves a transaction and a response. If a
// command fails, the server skips the read.
func (q *Queue) queueSettingsInReadTxn(commands []string) {
	for _, sql := range commands {
		q.Request.UnnamedCommand(sql, exchange.PurposeSyncSettings)
	}
	q.Request.Steps[len(q.Request.Steps)-1].Purpose = exchange.PurposeEndSyncSettings
	q.Request.SyncInClientTxn = true
}

// RestoreConnSettingsAfterRollback restores the proxy's record of the connection's previous settings, if the
// session's settings were applied inside a client transaction that has now failed. The server has
// rolled those settings back.
func (q *Queue) RestoreConnSettingsAfterRollback() {
	if q.Request.SyncInClientTxn {
		q.Held.Conn.Settings, q.Held.Conn.Set = nil, q.Request.PreviousSettings
		q.Request.SyncInClientTxn = false
	}
}

// AddSettingsQuery queues a query for the values of the named settings. The argument set is true
// if those settings are known to have been set.
func (q *Queue) AddSettingsQuery(names []string, set bool) {
	var reset []string
	if q.Request.HasExecute {
		reset = q.Settings.CustomResetBy(&q.Request.Class)
	}
	sql := setting.ValuesQuery(names, set, reset...)
	// A follower would reject a default isolation level of serializable. With BEGIN, an error would leave the
	// transaction open.
	if !q.Held.OnLeader {
		sql = "SET TRANSACTION ISOLATION LEVEL READ COMMITTED; " + sql
	}
	q.Request.Query(sql, exchange.Step{Purpose: exchange.PurposeReadSettings, Result: exchange.ResultSettings})
	q.Request.MarkQueued()
}
