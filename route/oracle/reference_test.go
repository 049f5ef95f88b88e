package oracle

import (
	"fmt"
	"reflect"
	"regexp"
	"slices"
	"strings"

	pg "github.com/pganalyze/pg_query_go/v6"
)

// referenceClassifier is the reference classifier: it decides from a parse tree whether a statement is a read
// with the same result on a follower. It shares nothing with package route except the catalog rows.
type referenceClassifier struct {
	functions map[string]string // by name, why a call prevents a read; empty if it does not
	relations map[string]string
	operators map[string]string
	types     map[string]string
	columns   map[string]string // functions that can be called as row.name
}

// harmless lists the functions that are marked VOLATILE but are safe on a follower.
var harmless = strings.Fields(`random random_normal gen_random_uuid uuidv4 uuidv7 clock_timestamp timeofday
	pg_sleep pg_sleep_for pg_sleep_until array_sample array_shuffle current_query lo_get pg_partition_tree
	pg_partition_ancestors system bernoulli`)

// nodeSpecificFunctions matches the functions whose result depends on the server or the session, regardless of
// their volatility.
var nodeSpecificFunctions = regexp.MustCompile(`^(pg_stat_.*|inet_(server|client)_(addr|port)|(txid|pg)_current(|_xact_id)(_if_assigned|_snapshot)?` +
	`|pg_(current|last)_(wal|xact).*|pg_walfile_name.*|pg_is_in_recovery|pg_(postmaster_start|conf_load)_time|version` +
	`|currval|lastval|nextval|setval|pg_(try_)?advisory_.*|pg_backend_pid|pg_cursor|pg_prepared_(statement|xact)` +
	`|pg_listening_channels|pg_show_all_settings|pg_config|pg_get_replication_slots|pg_available_extension.*` +
	`|pg_timezone_(names|abbrevs)|(table|schema|database|query|cursor)_to_xml.*|set_config|setseed|pg_tablespace_location)$`)

// nodeSpecificSettings matches the settings that can differ between servers.
var nodeSpecificSettings = regexp.MustCompile(`^(all|port|listen_addresses|data_directory|.*_file|transaction_read_only|in_hot_standby` +
	`|primary_.*|recovery_.*|max_connections|shared_buffers|server_version.*|cluster_name|hot_standby.*|wal_level|archive_.*)$`)

// newReferenceClassifier builds a reference classifier from catalog rows. It classifies views, policies and
// domains by parsing their text.
func newReferenceClassifier(rows [][]string) *referenceClassifier {
	j := &referenceClassifier{
		functions: map[string]string{}, relations: map[string]string{}, operators: map[string]string{},
		types: map[string]string{}, columns: map[string]string{},
	}
	for _, row := range rows {
		switch row[0] {
		case "function":
			volatile := row[2] == "v" && !(strings.Contains(row[3], "b") && slices.Contains(harmless, row[1]))
			recordObjection(j.functions, row[1], volatile || nodeSpecificFunctions.MatchString(row[1]), "calls "+row[1])
			if strings.Contains(row[3], "d") {
				recordObjection(j.columns, row[1], volatile, "calls "+row[1])
			}
		case "keyword":
			recordObjection(j.functions, row[1], false, "")
		case "relation":
			recordObjection(j.relations, row[1], row[2] != "", row[2]+" "+row[1])
		case "operator":
			recordObjection(j.operators, row[1], row[2] == "v", "operator "+row[1])
		}
	}
	j.operators["!="] = j.operators["<>"]
	for changed := true; changed; {
		changed = false
		for _, row := range rows {
			changed = j.propagateRow(row) || changed
		}
	}
	return j
}

// recordObjection adds name to table, with the reason why if bad is true. One unsafe object makes its name
// unsafe.
func recordObjection(table map[string]string, name string, bad bool, why string) {
	if bad {
		table[name] = why
	} else if _, ok := table[name]; !ok {
		table[name] = ""
	}
}

// propagateRow marks the object in row as unsafe if it depends on an unsafe object, and reports
// whether that is new.
func (j *referenceClassifier) propagateRow(row []string) bool {
	table, name, why := j.relations, row[1], ""
	switch row[0] {
	case "view", "policy":
		why = j.objectionToSQL(row[4])
	case "domain":
		table, why = j.types, j.objectionToSQL(row[4])
	case "inherits":
		name, why = row[3], j.relations[row[1]]
	case "uses":
		table, why = j.types, j.types[row[3]]
	}
	if why == "" || table[name] != "" {
		return false
	}
	table[name] = row[1] + ": " + why
	return true
}

// objectionToSQL returns why a definition that the server printed is not a read, or "". The server prints
// value.f as an ordinary call, so such names are not checked.
func (j *referenceClassifier) objectionToSQL(sql string) string {
	tree, err := pg.Parse(sql)
	if err != nil {
		return err.Error()
	}
	written := *j
	written.columns = nil
	return written.objection(tree)
}

// objection returns why a parse tree is not a read, or "" if it is one.
func (j *referenceClassifier) objection(tree *pg.ParseResult) string {
	if len(tree.Stmts) != 1 {
		return fmt.Sprintf("%d statements", len(tree.Stmts))
	}
	switch n := tree.Stmts[0].Stmt.Node.(type) {
	case *pg.Node_SelectStmt:
	case *pg.Node_ExplainStmt:
		if _, ok := n.ExplainStmt.Query.Node.(*pg.Node_SelectStmt); !ok {
			return "explains a statement that is not a query"
		}
	case *pg.Node_CopyStmt:
		if c := n.CopyStmt; c.IsFrom || c.IsProgram || c.Filename != "" {
			return "copies from or to the server"
		}
	case *pg.Node_VariableShowStmt:
		if nodeSpecificSettings.MatchString(strings.ToLower(n.VariableShowStmt.Name)) {
			return "shows " + n.VariableShowStmt.Name
		}
	default:
		return fmt.Sprintf("%T", n)
	}
	w := &treeWalker{referenceClassifier: j}
	w.visitValue(reflect.ValueOf(tree.Stmts[0].Stmt), nil)
	return w.why
}

// relationsOf returns the relations that a tree names.
func (j *referenceClassifier) relationsOf(tree *pg.ParseResult) []string {
	w := &treeWalker{referenceClassifier: j}
	w.visitValue(reflect.ValueOf(tree.Stmts), nil)
	return w.read
}

// treeWalker traverses a parse tree. why is the first reason found that the tree is not a read.
type treeWalker struct {
	*referenceClassifier
	why  string
	read []string // the relations that the tree names
}

func (w *treeWalker) addObjection(why string) {
	if w.why == "" {
		w.why = why
	}
}

// checkName records that the tree is not a read if name is unknown or unsafe.
func (w *treeWalker) checkName(table map[string]string, name, what string) {
	if why, ok := table[name]; !ok {
		w.addObjection("unknown " + what + " " + name)
	} else if why != "" {
		w.addObjection(why)
	}
}

// visitValue traverses any part of the tree. ctes are the WITH names in scope. It skips type modifiers,
// which parse as expressions but may only be constants.
func (w *treeWalker) visitValue(v reflect.Value, ctes []string) {
	switch v.Kind() {
	case reflect.Interface, reflect.Pointer:
		if v.IsNil() {
			return
		}
		if m, ok := v.Interface().(*pg.SelectStmt); ok {
			ctes = w.visitWith(m.WithClause, ctes)
		}
		w.checkNode(v.Interface(), ctes)
		w.visitValue(v.Elem(), ctes)
	case reflect.Slice:
		for i := range v.Len() {
			w.visitValue(v.Index(i), ctes)
		}
	case reflect.Struct:
		for i := range v.NumField() {
			if f := v.Field(i); !f.CanInterface() || f.IsZero() {
				continue
			}
			if name := v.Type().Field(i).Name; name != "WithClause" && name != "Typmods" {
				w.visitValue(v.Field(i), ctes)
			}
		}
	}
}

// visitWith traverses the items of a WITH clause, each with the names in its scope, and returns the
// names in the statement's scope.
func (w *treeWalker) visitWith(clause *pg.WithClause, ctes []string) []string {
	if clause == nil {
		return ctes
	}
	ctes = slices.Clone(ctes)
	if clause.Recursive {
		for _, item := range clause.Ctes {
			ctes = append(ctes, item.GetCommonTableExpr().Ctename)
		}
	}
	for _, item := range clause.Ctes {
		w.visitValue(reflect.ValueOf(item), ctes)
		ctes = append(ctes[:len(ctes):len(ctes)], item.GetCommonTableExpr().Ctename)
	}
	return ctes
}

// checkNode checks whether one node of the tree prevents a read.
func (w *treeWalker) checkNode(n any, ctes []string) {
	switch n := n.(type) {
	case *pg.InsertStmt, *pg.UpdateStmt, *pg.DeleteStmt, *pg.MergeStmt:
		w.addObjection(fmt.Sprintf("%T", n))
	case *pg.LockingClause:
		w.addObjection("locks")
	case *pg.IntoClause:
		w.addObjection("into")
	case *pg.RangeVar:
		if n.Schemaname == "" && slices.Contains(ctes, n.Relname) {
			return
		}
		if strings.HasPrefix(n.Schemaname, "pg_temp") {
			w.addObjection("temporary")
		}
		w.read = append(w.read, n.Relname)
		w.checkName(w.relations, n.Relname, "relation")
	case *pg.FuncCall:
		w.checkCall(n)
	case *pg.RangeTableSample:
		w.checkName(w.functions, lastNamePart(n.Method), "sampling method")
	case *pg.A_Expr:
		if !strings.HasSuffix(lastNamePart(n.Name), "BETWEEN") && !strings.HasSuffix(lastNamePart(n.Name), "SYMMETRIC") {
			w.checkName(w.operators, lastNamePart(n.Name), "operator")
		}
	case *pg.SubLink:
		if len(n.OperName) > 0 {
			w.checkName(w.operators, lastNamePart(n.OperName), "operator")
		}
	case *pg.SortBy:
		if len(n.UseOp) > 0 {
			w.checkName(w.operators, lastNamePart(n.UseOp), "operator")
		}
	case *pg.TypeName:
		w.addObjection(w.types[lastNamePart(n.Names)])
	case *pg.ColumnRef:
		for _, field := range n.Fields[1:] {
			w.addObjection(w.columns[field.GetString_().GetSval()])
		}
	case *pg.A_Indirection:
		for _, field := range n.Indirection {
			w.addObjection(w.columns[field.GetString_().GetSval()])
		}
	}
}

func (w *treeWalker) checkCall(n *pg.FuncCall) {
	name := lastNamePart(n.Funcname)
	if len(n.Funcname) > 1 && strings.HasPrefix(n.Funcname[0].GetString_().GetSval(), "pg_temp") {
		w.addObjection("temporary")
	}
	w.checkName(w.functions, name, "function")
	if name == "current_setting" {
		var setting string
		if len(n.Args) > 0 {
			setting = n.Args[0].GetAConst().GetSval().GetSval()
		}
		if setting == "" || nodeSpecificSettings.MatchString(strings.ToLower(setting)) {
			w.addObjection("setting " + setting)
		}
	}
}

// lastNamePart returns the last part of a qualified name.
func lastNamePart(name []*pg.Node) string {
	if len(name) == 0 {
		return ""
	}
	return name[len(name)-1].GetString_().GetSval()
}
