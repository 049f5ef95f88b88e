package request

import (
	"bytes"
	"encoding/binary"

	"github.com/lsnproxy/lsnproxy/backend"
	"github.com/lsnproxy/lsnproxy/internal/clienterr"
	"github.com/lsnproxy/lsnproxy/internal/clientsettings"
	"github.com/lsnproxy/lsnproxy/internal/exchange"
	"github.com/lsnproxy/lsnproxy/internal/prepared"
	"github.com/lsnproxy/lsnproxy/internal/sqltext"
	"github.com/lsnproxy/lsnproxy/internal/txn"
	"github.com/lsnproxy/lsnproxy/internal/variable"
	"github.com/lsnproxy/lsnproxy/route"
	"github.com/lsnproxy/lsnproxy/wire"
)

// AddMessage adds one complete client message to the batch. It ignores COPY messages outside a
// COPY, as PostgresMain in tcop/postgres.c does, and returns clienterr.ErrDisconnect for Terminate.
func (r *Request) AddMessage(b *Batch, typ byte, msg []byte) error {
	st := exchange.Step{Type: typ, Off: b.Size, Size: len(msg)}
	b.Size += len(msg)
	switch typ {
	case wire.Query, wire.FunctionCall:
		b.MixesProtocols = r.HasPending()
	}
	switch typ {
	case wire.Query:
		if text, _, ok := wire.CString(wire.Body(msg)); ok {
			if r.rewriteExplainOption(text) {
				st.Purpose = exchange.PurposeExplain
			}
			class, fingerprint := r.classifyAndFingerprintSQL(text)
			if name := variable.ShownBy(&class); name != "" {
				st.Purpose, st.Name = exchange.PurposeShowVariable, name
			}
			r.attachStatsEntryOrBlock(b, &st, text, &class, fingerprint)
			b.mergeClass(class)
			b.countLastStatementIfRead()
			b.addHint(variable.ParseHint(r.Settings.Syntax.Masked(text)))
		} else {
			b.mergeClass(MalformedClass)
		}
		// A malformed Query does not drop the unnamed statement.
		if (r.Statements.Unnamed != nil || r.Statements.UnnamedTooLong || b.MixesProtocols) && st.Form != exchange.FormBlocked && !r.Settings.IsWellFormedQuery(wire.Body(msg)) {
			st.Form = exchange.FormMaybeUnreadable
		}
		b.needsServer, b.Complete = true, true
		r.HasBind, r.HasExecute = true, true
	case wire.FunctionCall:
		b.mergeClass(classifyFunctionCall(wire.Body(msg)))
		b.needsServer, b.Complete = true, true
		r.HasBind, r.HasExecute = true, true
	case wire.Sync:
		b.Complete = true
		b.needsServer = b.needsServer || len(msg) != wire.HeaderLen
	case wire.Flush: // a Flush gets here only if it has a body, which is invalid
		return r.addMalformedMessage(b, st)
	case wire.Parse:
		return r.addParse(b, st, msg)
	case wire.Bind:
		return r.addBind(b, st, msg)
	case wire.Describe, wire.Close:
		return r.addDescribeOrClose(b, st, msg)
	case wire.Execute:
		b.needsServer, r.HasExecute = true, true
		r.UnexecutedPortals--
		if class := r.Txn.UnexecutedClass(); class != nil {
			b.mergeClass(*class)
		}
		if r.portalPurposes != nil {
			portal, _, _ := wire.CString(wire.Body(msg))
			p := r.portalPurposes[string(portalKey(portal))]
			st.Purpose, st.Name = p.purpose, p.variable
		}
	case wire.CopyData, wire.CopyDone, wire.CopyFail:
		return nil // leftover messages of a failed COPY
	case wire.Terminate:
		return clienterr.ErrDisconnect
	}
	r.Add(st)
	return nil
}

// addParse adds a Parse message to the batch, and looks up or creates its statement.
func (r *Request) addParse(b *Batch, st exchange.Step, msg []byte) error {
	name, body, ok := wire.CString(wire.Body(msg))
	if !ok {
		return r.addMalformedMessage(b, st)
	}
	mark := ""
	text, _, ok := wire.CString(body)
	if ok && r.rewriteExplainOption(text) {
		mark = prepared.ExplainMark
	}
	if len(name) == 0 {
		st.Stmt = r.Statements.ParseUnnamed(mark, body, r.DB.ChangeCount(), r.Txn.IsOpen() || len(r.Steps) > 0)
	} else {
		st.Name = string(name)
		if existing := r.LookupStatement(name); existing != nil {
			st.Stmt, st.Form = existing, exchange.FormDuplicateName
			b.mergeClass(r.classifySQL(text)) // the name is in use, but the Parse still succeeds if DEALLOCATE has removed the old statement
		} else {
			st.Stmt, st.FollowsSet = r.acquireStatementForParse(b, mark, text, body)
		}
		r.ParsedAt = backend.Tick()
	}
	if st.Form != exchange.FormDuplicateName {
		st.Stmt.RecordSyntax(r.Settings.Syntax)
	}
	syntaxMayChange := clientsettings.MaySet(&b.Class, clientsettings.StandardStrings) || clientsettings.MaySet(&r.Class, clientsettings.StandardStrings)
	r.addStatementToBatch(b, st.Stmt)
	if syntaxMayChange && bytes.IndexByte(text, '\\') >= 0 { // the server has not reported yet how it reads a backslash
		other := r.Settings.ReadingOf(st.Stmt.ASCII)
		other.StandardStrings = !other.StandardStrings
		b.mergeClass(st.Stmt.ClassifyAs(r.DB.CatalogOrBuiltin(), other).Class)
	}
	// If no connection is free, the proxy responds to a Parse that a server has accepted before, and sends it at the first Bind.
	// pgbench needs this: it blocks on a Parse while its other clients' open transactions hold all server connections.
	b.needsServer = b.needsServer || st.Form == exchange.FormDuplicateName || r.Txn.IsLost() || r.Txn.Status() == wire.Failed ||
		!st.Stmt.IsAccepted(r.Fingerprint, r.DB.Generation()) || !r.Session.MustWaitForLeaderConn()
	r.Add(st)
	return nil
}

// acquireStatementForParse returns the statement for a client's Parse under a new name. followsSet is true
// if the server must be asked for the settings that decide its constants and its encoding.
func (r *Request) acquireStatementForParse(b *Batch, mark string, text, body []byte) (stmt *prepared.Statement, followsSet bool) {
	c, key, settings := &r.Cycle, r.StatementSharingKey(), r.Settings.CurrentAtParse()
	followsExecute := c.HasExecute || c.HasQueuedExecute()
	mayDiffer := r.Txn.MayHave(txn.LocalSettings) || settings != r.Settings.Current.AtParse || followsExecute && (clientsettings.MaySetConstants(&b.Class) || clientsettings.MaySetConstants(&c.Class))
	followsSet = mayDiffer && (prepared.DependsOnConstantSettings(text) || !sqltext.IsASCII(text)) ||
		followsExecute && (clientsettings.MaySet(&b.Class, "client_encoding") || clientsettings.MaySet(&c.Class, "client_encoding"))
	if followsSet || key != r.Settings.ParseContext || settings != r.Settings.Current.AtParse || mayAffectLaterParsing(&b.Class) || mayAffectLaterParsing(&c.Class) {
		// Even within the session, the text may mean something else than at its last Parse.
		stmt = r.Statements.Registry().AcquirePrivate(r.Settings.PrivateKey(r.PID)+mark, settings, body, r.DB.ChangeCount())
		return stmt, followsSet && stmt.Analyzed
	}
	return r.Statements.Registry().Acquire(key+mark, settings, body, r.DB.ChangeCount()), false
}

// StatementSharingKey returns the parse context for a statement that is prepared now: a key that
// must be equal for sessions to share the statement. The key is unique to this session if the
// session may have local settings, uncommitted DDL, temporary objects, or statements whose effects
// are not yet known.
func (r *Request) StatementSharingKey() string {
	if r.Txn.MayHave(txn.LocalSettings) || r.Held.Unresolved != nil || r.Txn.MayHave(txn.DDL) || r.mayHaveTempObjects() {
		return r.Settings.PrivateKey(r.PID)
	}
	return r.Settings.ParseContext
}

// mayHaveTempObjects reports whether the session may have temporary objects.
func (r *Request) mayHaveTempObjects() bool {
	return r.Txn.MayHave(txn.TempObjects) || r.Held.Pins&route.PinTemporary != 0
}

// mayAffectLaterParsing reports whether a statement of this class may change how later statements of
// the same transaction are parsed, so that the same text means something different than in other
// sessions.
func mayAffectLaterParsing(class *route.Class) bool {
	return class.Local || class.Constants || class.Sets != "" || class.Schema || class.Temporary
}

func (r *Request) addBind(b *Batch, st exchange.Step, msg []byte) error {
	portal, rest, ok := wire.CString(wire.Body(msg))
	name, _, ok2 := wire.CString(rest)
	if !ok || !ok2 {
		return r.addMalformedMessage(b, st)
	}
	st.Name = r.Loop.names.Intern(name)
	st.Stmt = r.LookupStatement(name)
	if st.Stmt != nil {
		r.addStatementToBatch(b, st.Stmt)
		b.countLastStatementIfRead()
		r.AttachStatsEntryToBind(b, &st)
	} else {
		b.mergeClass(route.Class{}) // the server will report that the statement does not exist
	}
	r.RecordPortalPurpose(portal, st.Stmt, b.LastKind)
	b.needsServer, r.HasBind = true, true
	r.UnexecutedPortals++
	r.Add(st)
	return nil
}

func (r *Request) addDescribeOrClose(b *Batch, st exchange.Step, msg []byte) error {
	body := wire.Body(msg)
	if len(body) < 2 {
		return r.addMalformedMessage(b, st)
	}
	st.TargetType = body[0]
	name, rest, ok := wire.CString(body[1:])
	if !ok || len(rest) > 0 {
		return r.addMalformedMessage(b, st)
	}
	if st.TargetType == 'S' {
		st.Name = string(name)
		st.Stmt = r.LookupStatement(name)
		if st.Type == wire.Describe && st.Stmt != nil {
			r.addStatementToBatch(b, st.Stmt)
		}
	}
	if st.Type == wire.Close && st.TargetType == 'P' {
		delete(r.portalPurposes, string(portalKey(name)))
	}
	if st.Type == wire.Describe || st.TargetType != 'S' {
		b.needsServer = true
	}
	r.Add(st)
	return nil
}

// classifyFunctionCall returns the class of a FunctionCall message. Only the function's OID is
// known, so the call counts as a write. Except for the large-object functions and set_config, it
// may also acquire or release locks, change settings and call nextval.
func classifyFunctionCall(body []byte) route.Class {
	if len(body) >= 4 {
		switch binary.BigEndian.Uint32(body) {
		// lo_creat, lo_create, lo_open, lo_close, loread, lowrite, lo_lseek, lo_tell, lo_truncate,
		// their 64-bit variants, and lo_unlink (pg_proc.dat)
		case 957, 715, 952, 953, 954, 955, 956, 958, 1004, 3170, 3171, 3172, 964:
			return route.Class{Footprint: route.LargeObjects()}
		case 2078: // set_config; its arguments are not inspected
			return route.Class{Pin: route.PinSetting}
		}
	}
	return route.Class{Pin: route.PinLock, Frees: route.PinLock, Sets: route.AnySetting, Nextval: true}
}

// MalformedClass is the class of a malformed message, which the server will reject.
var MalformedClass = route.Class{Reason: route.ReasonUnreadable}

// addMalformedMessage adds a malformed message to the batch unchanged, so that the server reports the
// error.
func (r *Request) addMalformedMessage(b *Batch, st exchange.Step) error {
	st.Form = exchange.FormMalformed
	b.mergeClass(MalformedClass)
	b.needsServer = true
	r.Add(st)
	return nil
}

// LookupStatement returns the statement that name refers to at this point in the client's message
// stream, or nil. It takes into account Parse and Close messages whose responses are pending.
func (r *Request) LookupStatement(name []byte) *prepared.Statement {
	return r.FindStatement(name, r.Statements)
}

// addStatementToBatch merges a prepared statement's classification and routing hint into the batch. Most
// batches have several messages for a single statement, which is then classified only once.
func (r *Request) addStatementToBatch(b *Batch, st *prepared.Statement) {
	if b.lastStmt != st {
		b.lastStmt, b.statementBytes = st, b.statementBytes+len(st.Body)
	}
	if b.soleStmt == st {
		b.NumStatements++
		return
	}
	class, hint := r.classifyStatementWithHint(st)
	b.mergeClass(class)
	b.addHint(hint)
	if b.NumStatements == 1 && b.Class.Prepared == route.PreparedNone { // do not cache the class of EXECUTE or DEALLOCATE, whose target may be a different statement next time
		b.soleStmt = st
	}
}
