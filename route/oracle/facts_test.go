package oracle

import (
	"reflect"
	"strings"

	pg "github.com/pganalyze/pg_query_go/v6"

	"github.com/lsnproxy/lsnproxy/route"
)

// facts are the properties of a text that its parse tree shows, other than whether it is a read.
type facts struct {
	multi, copyIn, chain, schema bool
	pins                         bool // the text leaves session state
	kind                         route.Kind
	reset                        route.Reset
	name                         string
}

// factsOf extracts the facts from a parse tree. Every statement except transaction control and SHOW
// of a proxy variable gets the kind Write here; referenceClassifier.objection decides whether it is a read.
func factsOf(tree *pg.ParseResult) facts {
	if len(tree.Stmts) == 0 {
		return facts{kind: route.Empty}
	}
	var all facts
	deallocated := 0
	for i, raw := range tree.Stmts {
		one := statementFacts(raw.Stmt)
		if one.reset >= route.ResetDeallocate {
			deallocated++
		}
		if i == 0 {
			all = one
			continue
		}
		all = facts{
			multi: true, copyIn: all.copyIn || one.copyIn, schema: all.schema || one.schema,
			pins: all.pins || one.pins, reset: max(all.reset, one.reset),
		}
	}
	if deallocated > 1 {
		all.reset = max(all.reset, route.ResetDeallocateAll)
	}
	return all
}

func statementFacts(stmt *pg.Node) facts {
	var f facts
	switch n := stmt.Node.(type) {
	case *pg.Node_TransactionStmt:
		f.kind, f.chain = transactionKind(n.TransactionStmt), n.TransactionStmt.Chain
	case *pg.Node_VariableShowStmt:
		if name, ok := cutProxyPrefix(n.VariableShowStmt.Name); ok {
			f.kind, f.name = route.Own, name
		}
	case *pg.Node_VariableSetStmt:
		f = settingFacts(n.VariableSetStmt)
	case *pg.Node_ExecuteStmt:
		f.name = n.ExecuteStmt.Name
	case *pg.Node_DeallocateStmt:
		f.reset, f.name = route.ResetDeallocate, n.DeallocateStmt.Name
		if f.name == "" {
			f.reset = route.ResetDeallocateAll
		}
	case *pg.Node_DiscardStmt:
		if n.DiscardStmt.Target == pg.DiscardMode_DISCARD_ALL {
			f.reset = route.ResetDiscardAll
		}
	case *pg.Node_CopyStmt:
		f.copyIn = n.CopyStmt.IsFrom && !n.CopyStmt.IsProgram && n.CopyStmt.Filename == ""
		f.pins = leavesSessionState(stmt)
	case *pg.Node_PrepareStmt, *pg.Node_ListenStmt, *pg.Node_LoadStmt:
		f.pins = true
	case *pg.Node_DeclareCursorStmt:
		const hold = 0x0020 // CURSOR_OPT_HOLD in nodes/parsenodes.h
		f.pins = n.DeclareCursorStmt.Options&hold != 0
	case *pg.Node_CreateFunctionStmt, *pg.Node_AlterFunctionStmt, *pg.Node_CreateCastStmt,
		*pg.Node_CreateDomainStmt, *pg.Node_CreateExtensionStmt, *pg.Node_CreatePolicyStmt, *pg.Node_RuleStmt,
		*pg.Node_AlterTableStmt, *pg.Node_CreateForeignTableStmt, *pg.Node_ImportForeignSchemaStmt,
		*pg.Node_DefineStmt, *pg.Node_RenameStmt, *pg.Node_AlterObjectSchemaStmt:
		f.schema = !isOutsideCatalog(stmt)
		if c := stmt.GetCreateFunctionStmt(); c != nil && c.Funcname[0].GetString_().GetSval() == "pg_temp" {
			f.schema, f.pins = false, true
		}
	case *pg.Node_CreateStmt:
		f.recordCreate(n.CreateStmt.Relation, n.CreateStmt.Oncommit)
	case *pg.Node_CreateSeqStmt:
		f.recordCreate(n.CreateSeqStmt.Sequence, 0)
	case *pg.Node_ViewStmt:
		f.recordCreate(n.ViewStmt.View, 0)
	case *pg.Node_CreateTableAsStmt:
		f.recordCreate(n.CreateTableAsStmt.Into.Rel, n.CreateTableAsStmt.Into.OnCommit)
	case *pg.Node_SelectStmt:
		if into := firstInto(n.SelectStmt); into != nil {
			f.recordCreate(into.Rel, into.OnCommit)
		}
		f.pins = f.pins || leavesSessionState(stmt)
		f.name = localSettings(stmt)
	case *pg.Node_InsertStmt, *pg.Node_UpdateStmt, *pg.Node_DeleteStmt, *pg.Node_MergeStmt, *pg.Node_ExplainStmt:
		f.pins = leavesSessionState(stmt)
		f.name = localSettings(stmt)
	}
	return f
}

// isOutsideCatalog reports whether an ALTER, RENAME or CREATE concerns an object that a Catalog does not
// track, such as an index or a role.
func isOutsideCatalog(stmt *pg.Node) bool {
	object := pg.ObjectType_OBJECT_TABLE
	switch n := stmt.Node.(type) {
	case *pg.Node_AlterTableStmt:
		object = n.AlterTableStmt.Objtype
	case *pg.Node_RenameStmt:
		object = n.RenameStmt.RenameType
	case *pg.Node_AlterObjectSchemaStmt:
		object = n.AlterObjectSchemaStmt.ObjectType
	case *pg.Node_DefineStmt:
		object = n.DefineStmt.Kind
	}
	switch object {
	case pg.ObjectType_OBJECT_INDEX, pg.ObjectType_OBJECT_ROLE, pg.ObjectType_OBJECT_DATABASE,
		pg.ObjectType_OBJECT_TABLESPACE, pg.ObjectType_OBJECT_PUBLICATION, pg.ObjectType_OBJECT_SUBSCRIPTION,
		pg.ObjectType_OBJECT_STATISTIC_EXT, pg.ObjectType_OBJECT_COLLATION, pg.ObjectType_OBJECT_CONVERSION,
		pg.ObjectType_OBJECT_FOREIGN_SERVER:
		return true
	default:
		return false
	}
}

// recordCreate records the facts of a statement that creates the relation rel.
func (f *facts) recordCreate(rel *pg.RangeVar, end pg.OnCommitAction) {
	temporary := rel.Relpersistence == "t" || strings.HasPrefix(rel.Schemaname, "pg_temp")
	f.schema = !temporary
	f.pins = f.pins || temporary && end != pg.OnCommitAction_ONCOMMIT_DROP
}

// firstInto returns the INTO clause of a query. In a UNION it is in the leftmost SELECT.
func firstInto(s *pg.SelectStmt) *pg.IntoClause {
	for ; s != nil; s = s.Larg {
		if s.IntoClause != nil {
			return s.IntoClause
		}
	}
	return nil
}

func cutProxyPrefix(setting string) (string, bool) {
	return strings.CutPrefix(strings.ToLower(setting), "lsnproxy.")
}

func settingFacts(n *pg.VariableSetStmt) facts {
	f := facts{name: strings.ToLower(n.Name)}
	switch n.Kind {
	case pg.VariableSetKind_VAR_RESET, pg.VariableSetKind_VAR_RESET_ALL:
		f.reset = route.ResetSettings
	case pg.VariableSetKind_VAR_SET_MULTI:
		f.name = ""
		f.pins = n.Name == "SESSION CHARACTERISTICS" && !n.IsLocal
	default:
		switch f.name {
		case "transaction_isolation", "transaction_read_only", "transaction_deferrable":
		default:
			f.pins = !n.IsLocal
			if _, ours := cutProxyPrefix(n.Name); f.pins && !ours && n.Kind == pg.VariableSetKind_VAR_SET_DEFAULT {
				f.reset = route.ResetSettings
			}
		}
	}
	return f
}

func transactionKind(n *pg.TransactionStmt) route.Kind {
	switch n.Kind {
	case pg.TransactionStmtKind_TRANS_STMT_BEGIN, pg.TransactionStmtKind_TRANS_STMT_START:
		only, refused := false, false
		for _, option := range n.Options {
			d := option.GetDefElem()
			switch value := d.Arg.GetAConst(); {
			case d.Defname == "transaction_read_only" && value.GetIval().GetIval() != 0:
				only = true
			case d.Defname == "transaction_read_only", value.GetSval().GetSval() == "serializable":
				refused = true
			}
		}
		if only && !refused {
			return route.BeginReadOnly
		}
		return route.Begin
	case pg.TransactionStmtKind_TRANS_STMT_COMMIT:
		return route.Commit
	case pg.TransactionStmtKind_TRANS_STMT_ROLLBACK:
		return route.Rollback
	default:
		return route.Write
	}
}

// leavesSessionState reports whether a function call anywhere in the tree leaves session state.
func leavesSessionState(n any) bool {
	found := false
	visitNodes(reflect.ValueOf(n), func(n any) {
		call, ok := n.(*pg.FuncCall)
		if !ok {
			return
		}
		switch lastNamePart(call.Funcname) {
		case "pg_advisory_lock", "pg_advisory_lock_shared", "pg_try_advisory_lock", "pg_try_advisory_lock_shared",
			"setseed", "pg_backend_pid":
			found = true
		case "set_config":
			local := len(call.Args) == 3 && call.Args[2].GetAConst().GetBoolval().GetBoolval()
			found = found || !local
		}
	})
	return found
}

// localSettings returns the custom settings that calls of set_config in the tree set for the transaction,
// in the form of route.Class.Name.
func localSettings(n any) string {
	all := ""
	visitNodes(reflect.ValueOf(n), func(n any) {
		call, ok := n.(*pg.FuncCall)
		if !ok || lastNamePart(call.Funcname) != "set_config" || len(call.Args) != 3 || !call.Args[2].GetAConst().GetBoolval().GetBoolval() {
			return
		}
		if name := strings.ToLower(call.Args[0].GetAConst().GetSval().GetSval()); strings.Contains(name, ".") {
			all = route.Union(all, name)
		}
	})
	return all
}

// visitNodes calls f for each node of the tree v.
func visitNodes(v reflect.Value, f func(any)) {
	switch v.Kind() {
	case reflect.Interface, reflect.Pointer:
		if !v.IsNil() {
			f(v.Interface())
			visitNodes(v.Elem(), f)
		}
	case reflect.Slice:
		for i := range v.Len() {
			visitNodes(v.Index(i), f)
		}
	case reflect.Struct:
		for i := range v.NumField() {
			if field := v.Field(i); field.CanInterface() {
				visitNodes(field, f)
			}
		}
	}
}
