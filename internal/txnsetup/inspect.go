package txnsetup

import (
	"strings"

	"github.com/lsnproxy/lsnproxy/internal/exchange"
	"github.com/lsnproxy/lsnproxy/internal/relay"
	"github.com/lsnproxy/lsnproxy/internal/txn"
	"github.com/lsnproxy/lsnproxy/route"
	"github.com/lsnproxy/lsnproxy/wire"
)

// HasPerStatementSnapshots reports whether each statement of the transaction has a snapshot of its own. It may query the
// follower.
func HasPerStatementSnapshots(r *relay.Relay) (bool, error) {
	record := r.Txn.Record()
	if perStatement, known := record.SnapshotPerStatement(); known {
		return perStatement, nil
	}
	var level string
	err := r.RunQueries(func() (err error) {
		level, err = r.QueryValue("SHOW transaction_isolation")
		return err
	})
	if record.TookSnapshot() { // until then, the level can change
		record.SetIsolation(level)
	}
	return txn.IsPerStatement(level), err
}

// CanContinueElsewhere reports whether neither the transaction nor a cursor or portal may go on reading with a snapshot that
// the client has used. It may query the follower, but never takes the only snapshot of a transaction there.
func CanContinueElsewhere(r *relay.Relay) (bool, error) {
	mobility, restorable := r.Txn.Record().Mobility(r.Request.ReplacesUnnamedPortal())
	if mobility != txn.IfNothingIsOpen {
		return mobility == txn.Free, nil
	}
	if perStatement, err := HasPerStatementSnapshots(r); !perStatement || err != nil {
		return false, err
	}
	var cursors string
	err := r.RunQueries(func() (err error) {
		cursors, err = r.QueryValue(OpenCursorsQuery(restorable))
		return err
	})
	return cursors == "0" && err == nil, err
}

// OpenCursorsQuery returns a query for the number of open cursors other than the given ones, whose names need no escaping.
func OpenCursorsQuery(except []string) string {
	names := strings.Join(append(except, "", exchange.InternalName), "','")
	return "SELECT pg_catalog.count(*) FROM pg_catalog.pg_cursors WHERE name OPERATOR(pg_catalog.<>) ALL (ARRAY['" + names + "'])"
}

// LeadingCommitOrRollback returns the batch's first statement if it is a COMMIT, ROLLBACK or savepoint
// command that the server will run. Otherwise text is nil.
func LeadingCommitOrRollback(r *relay.Relay) (text []byte, class route.Class, err error) {
	if r.Request.KnowsFirstStatement() {
		all := []byte(r.Request.FirstText())
		text = route.First(all, r.Settings.Syntax.StandardStrings)
		class = route.Classify(text, r.Settings.Syntax.StandardStrings, nil)
		exits := class.Kind == route.Commit || class.Kind == route.Rollback || class.Reason == route.ReasonSavepoint
		if exits && len(text) < len(all) { // a syntax error anywhere in the string prevents all of it from running
			exits, err = checkSyntax(r, all)
		}
		if exits {
			return text, class, err
		}
	}
	return nil, route.Class{}, err
}

// checkSyntax reports whether the server would accept an SQL string that may contain several
// statements. It finds out by sending the string in a Parse. The server checks the grammar first,
// and only then rejects multiple statements (exec_parse_message in tcop/postgres.c). The error
// about multiple statements counts only if the client also sent the string in a Parse.
func checkSyntax(r *relay.Relay, text []byte) (ok bool, err error) {
	query := r.Request.Steps[0].Type == wire.Query
	err = r.RunQueries(func() error {
		err := r.QueryIgnoringErrors(func() { r.Request.ParseAsScratch(append(text, 0, 0, 0)) })
		ok = r.Request.ErrorResponse == nil || query && string(wire.Field(r.Request.ErrorResponse, 'R')) == "exec_parse_message"
		return err
	})
	return ok, err
}

// LocksSequence reports whether the transaction may have locked a sequence once the server has parsed a statement.
func LocksSequence(r *relay.Relay, text string) (bool, error) {
	var locked string
	err := r.RunQueries(func() (err error) {
		if err = r.QueryIgnoringErrors(func() { r.Request.ParseAsScratch(append([]byte(text), 0, 0, 0)) }); err == nil {
			locked, err = r.QueryValue(LockedSequencesQuery)
		}
		return err
	})
	return locked != "0", err
}

// LockedSequencesQuery returns the number of sequences that the session has locked.
const LockedSequencesQuery = "SELECT pg_catalog.count(*) FROM pg_catalog.pg_locks l JOIN pg_catalog.pg_class c ON c.oid OPERATOR(pg_catalog.=) l.relation" +
	" WHERE l.pid OPERATOR(pg_catalog.=) pg_catalog.pg_backend_pid()" +
	" AND (c.relkind OPERATOR(pg_catalog.=) 'S' OR c.relname OPERATOR(pg_catalog.=) 'pg_sequences')"
