package txn

import (
	"bytes"
	"slices"
	"strings"
	"unique"

	"github.com/lsnproxy/lsnproxy/internal/sqlstate"
	"github.com/lsnproxy/lsnproxy/route"
)

// EntryFor returns what to record when a statement has been executed.
func EntryFor(class *route.Class, sql []byte) Entry {
	switch class.Kind {
	case route.Empty, route.Own, route.Commit, route.Rollback:
		return Entry{}
	case route.Read:
		if class.Bare { // SHOW takes no snapshot (PlannedStmtRequiresSnapshot in tcop/pquery.c)
			return Entry{}
		}
		return ReadEntry()
	}
	switch {
	case len(sql) == 0 || OnlyDeallocates(class):
		return Entry{}
	case class.Reason == route.ReasonCursor || class.Reason == route.ReasonRowLocking:
		return ReadEntry()
	case !class.Multi && (!MayEvaluateExpressions(class) || class.Releases):
		return CommandEntry(intern(sql))
	case !class.SetsOnly:
		return Entry{kind: hiddenEntry}
	case !route.SetsOnlyGivenValues(sql):
		return computedEntryFor(sql)
	case bytes.IndexByte(sql, '$') >= 0:
		return Entry{kind: boundEntry}
	}
	return CommandEntry(intern(sql))
}

// computedEntryFor returns the entry of a query that passes computed values to set_config. It could compute others if it ran
// again, so its settings must be known by name, and their values are recorded.
func computedEntryFor(sql []byte) Entry {
	if len(sql) <= MaxBytes {
		if names, ok := route.LocalSettingsSetBy(sql); ok {
			return Entry{kind: computedEntry, names: names}
		}
	}
	return Entry{kind: hiddenEntry}
}

// intern returns a text for CommandEntry. A batch can bind a long statement thousands of times.
func intern(sql []byte) string {
	const short = 128
	if len(sql) <= short {
		return string(sql)
	}
	return unique.Make(string(sql[:min(len(sql), MaxBytes+1)])).Value()
}

// MayEvaluateExpressions reports whether statements of this class have a place for a function call.
func MayEvaluateExpressions(c *route.Class) bool {
	return !c.Bare && c.Reason != route.ReasonTransaction && c.Reason != route.ReasonSavepoint && c.Reason != route.ReasonSetting
}

// MaySetLocalSettings reports whether a statement of this class may change settings for the rest of
// the transaction, as SET LOCAL does.
func MaySetLocalSettings(class *route.Class) bool {
	switch class.Reason {
	case route.ReasonSetting, route.ReasonSessionState, route.ReasonCursor, route.ReasonMultiple, route.ReasonUnreadable:
		return true
	}
	return class.Local || class.Sets != ""
}

// ChangesState reports whether a read may change state that its transaction would commit, roll
// back or close.
func ChangesState(class *route.Class) bool {
	return class.Sets != "" || class.Local || class.Pin != route.PinNone || class.Frees != route.PinNone ||
		class.Prepared != route.PreparedNone || class.Dynamic || class.Opens || class.Temporary || class.Schema
}

// MayTakeSnapshot reports whether a statement of this class may take a snapshot, and read with it
// (PlannedStmtRequiresSnapshot in tcop/pquery.c). FETCH uses its cursor's.
func MayTakeSnapshot(class *route.Class) bool {
	return class.Kind != route.Empty && class.Kind != route.Own && MayEvaluateExpressions(class) && !class.Releases &&
		(class.Reason != route.ReasonCursor || class.Opens)
}

// MayReadTables is like MayTakeSnapshot, but false for a query that only passes values to set_config.
func MayReadTables(class *route.Class) bool {
	return MayTakeSnapshot(class) && !(class.SetsOnly && class.Footprint.Known && class.Footprint.Count == 0)
}

// ParseMayTakeSnapshot reports whether parsing a statement of this class may take a snapshot that the
// transaction must keep. route.AnalyzesAtParse tells whether it does take one.
func ParseMayTakeSnapshot(class *route.Class) bool {
	switch class.Reason {
	case route.ReasonTransaction, route.ReasonSavepoint, route.ReasonSessionState, route.ReasonSetting, route.ReasonUtility, route.ReasonEmpty:
		return false
	}
	return !class.Bare
}

// OnlyDeallocates reports whether a statement only drops prepared statements. A rollback does not undo that, so
// a move must not repeat it.
func OnlyDeallocates(class *route.Class) bool {
	return class.Prepared == route.PreparedEnds || class.Prepared == route.PreparedDeallocate
}

// CanStayOnFollower reports whether a statement in a READ ONLY transaction behaves the same on a
// follower as on the leader.
func CanStayOnFollower(class *route.Class) bool {
	switch class.Kind {
	case route.Begin, route.BeginReadOnly: // a second BEGIN may change the transaction's characteristics
		return false
	case route.Write:
	default:
		return true
	}
	if class.Pin != route.PinNone || class.Locks || class.Currval || class.Prepared != route.PreparedNone {
		return false
	}
	switch class.Reason {
	case route.ReasonSavepoint, route.ReasonCursor:
		return true
	case route.ReasonSessionState: // a change of settings, perhaps in a function that does more
		return !class.Unreplicated && !class.Dynamic
	case route.ReasonRowLocking: // the leader also rejects row locks in a READ ONLY transaction (ExecCheckXactReadOnly in executor/execMain.c)
		return true
	case route.ReasonSetting:
		return !slices.Contains(objectNameSettings, class.Name)
	}
	return false
}

// objectNameSettings lists the settings whose values name database objects. A follower may not have
// replayed the creation of those objects yet.
var objectNameSettings = []string{
	"role", "session_authorization", "default_text_search_config", "default_tablespace", "temp_tablespaces", "default_table_access_method",
}

// MayLeaveHiddenState reports whether running a statement on a follower calls for Record.RecordHiddenState.
func MayLeaveHiddenState(class *route.Class) bool {
	return !CanStayOnFollower(class) && class.Reason != route.ReasonSetting && !OnlyDeallocates(class)
}

// FailsOnFollower reports whether a statement of this class is known to need the leader, or is unknown.
func FailsOnFollower(class *route.Class) bool {
	switch class.Reason {
	case route.ReasonUnreadable, route.ReasonDML, route.ReasonUtility, route.ReasonRowLocking:
		return true
	}
	return class.Kind == route.Begin || class.Pin != route.PinNone || class.Locks
}

// MayChangeModes reports whether a statement may be SET TRANSACTION or a second BEGIN.
func MayChangeModes(class *route.Class) bool {
	return class.Reason == route.ReasonUnreadable || class.Reason == route.ReasonTransaction && class.Kind != route.Commit && class.Kind != route.Rollback
}

// FollowsSnapshot reports whether a query that fails with this SQLSTATE has taken its snapshot. It has not if
// the error may come from decoding the message or from the grammar.
func FollowsSnapshot(code string) bool {
	switch code {
	case sqlstate.ReadOnlyTransaction, sqlstate.InsufficientPrivilege, sqlstate.UndefinedFunction, sqlstate.UndefinedTable,
		sqlstate.UndefinedObject, sqlstate.LockNotAvailable, sqlstate.QueryCanceled,
		"21000", "22003", "22007", "22008", "22012", "22P02", // more than one row; invalid numbers, times and other values
		"3F000", "42702", "42703", "42804": // an unknown schema; an ambiguous or unknown column; mismatched types
		return true
	}
	return strings.HasPrefix(code, "P0") // PL/pgSQL
}

// MayCommit reports whether statements of this class may commit or prepare an open transaction.
func MayCommit(class *route.Class) bool {
	return class.Kind == route.Commit || class.Ends || class.Kind == route.Write && class.Reason == route.ReasonTransaction
}
