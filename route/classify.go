package route

import (
	"bytes"
	"strings"
	"sync"

	"github.com/lsnproxy/lsnproxy/route/internal/lex"
)

// Classify returns the Class of the query string sql. The Kind is Read only if the statement is
// provably a read: c must list each of its functions, relations and operators as harmless. Anything
// that cannot be parsed is a Write.
//
// conforming is the session's standard_conforming_strings. sql must be in an encoding in which no
// byte below 0x80 is part of a multibyte character. If client_encoding is SJIS, SHIFT_JIS_2004,
// BIG5, GBK, UHC, GB18030 or JOHAB, the caller must pass the result of [Encoding.Mask].
// Identifiers are compared with the Catalog byte by byte, so non-ASCII names in another encoding
// than the Catalog's are unknown.
//
// If c is nil, only the most common built-in functions and the built-in operators are known, and no
// relation is.
//
// Classifying a Read does not allocate.
func Classify(sql []byte, conforming bool, c *Catalog) Class {
	class, _ := classify(sql, conforming, c)
	return class
}

// Identify classifies sql like Classify, and also returns the statement's fingerprint. Both results
// are cached together.
func Identify(sql []byte, conforming bool, c *Catalog) (Class, Fingerprint) {
	class, cached := classify(sql, conforming, c)
	if cached != nil {
		return class, cached.fingerprint
	}
	return class, FingerprintOf(sql, conforming)
}

// classify implements Classify. It also returns the cache entry if the class came from there.
func classify(sql []byte, conforming bool, c *Catalog) (Class, *cachedClass) {
	if bytes.IndexByte(sql, 0) >= 0 {
		return Class{CopyIn: true}, nil
	}
	if c == nil {
		c = fallbackCatalog
	}
	if conforming && len(sql) <= maxCachedText && c.cache != nil {
		return c.cache.classify(sql, c)
	}
	class, _ := classifyUncached(sql, conforming, c)
	return class, nil
}

// classifyUncached classifies sql without using the cache. Its second result is true if the
// classification may depend on the values of the numbers or strings in the text.
func classifyUncached(sql []byte, conforming bool, c *Catalog) (class Class, literal bool) {
	return runClassifier(sql, conforming, c, false)
}

// classifyDefinitionQuery classifies the query of a view, a policy or a domain.
func classifyDefinitionQuery(sql string, c *Catalog) Class {
	class, _ := runClassifier([]byte(sql), true, c, true)
	return class
}

func runClassifier(sql []byte, conforming bool, c *Catalog, definitionText bool) (class Class, literal bool) {
	w := walkerPool.Get().(*sqlClassifier)
	w.lex, w.cat, w.dependsOnLiteral, w.definitionText = lex.Lexer{Src: sql, Conforming: conforming}, c, false, definitionText
	class = w.classify()
	literal = w.dependsOnLiteral
	w.lex.Src, w.cat = nil, nil
	walkerPool.Put(w)
	return class, literal
}

// walkerPool reuses classifier states, because zeroing their several kilobytes for each statement
// would be slow.
var walkerPool = sync.Pool{New: func() any { return new(sqlClassifier) }}

// acquireCommandParser returns a pooled classifier positioned at the first token of sql, for parsing
// one command without a catalog. It assumes that standard_conforming_strings is on.
func acquireCommandParser(sql []byte) *sqlClassifier {
	w := walkerPool.Get().(*sqlClassifier)
	w.lex = lex.Lexer{Src: sql, Conforming: true}
	w.advance()
	w.advance()
	return w
}

// releaseCommandParser returns w to the pool, without keeping a reference to the SQL text.
func releaseCommandParser(w *sqlClassifier) {
	w.lex.Src = nil
	walkerPool.Put(w)
}

// classify reads all statements of the text and returns their combined class.
func (w *sqlClassifier) classify() Class {
	w.prev2, w.prev, w.cur, w.next, w.before = lex.Token{}, lex.Token{}, lex.Token{}, lex.Token{}, lex.Token{}
	w.tail, w.budget, w.literalBudget = tailOperand, budget{}, budget{}
	w.advance()
	w.advance()
	all := Class{Kind: Empty, Reason: ReasonEmpty, Footprint: Footprint{Known: true}}
	for n := 0; ; {
		for w.cur.Kind == lex.TSemicolon {
			w.advance()
		}
		if w.cur.Kind == lex.TEnd {
			return all
		}
		at := int(w.cur.From)
		one := w.readStatement()
		if !w.readsOnlyKnownTables() {
			one.Footprint = Footprint{}
		}
		if w.cur.Kind == lex.TBad {
			return w.classForLexicalError()
		}
		one.limitSettings()
		one.forgetMaskedName()
		if !w.budget.spendBytes(joinCost(&all, &one)) {
			w.dependsOnLiteral = true
			return unanalyzedClass
		}
		if n++; n == 1 {
			all = one
		} else {
			one.At = at
			all = Join(all, one)
		}
	}
}

// classForLexicalError returns the class of SQL text that has a lexical error. A server parses the whole
// text before it runs any of it, so the text can create session state only if some PostgreSQL
// version accepts it.
func (w *sqlClassifier) classForLexicalError() Class {
	c := Class{CopyIn: true, At: int(w.cur.From)}
	if w.lex.Junk {
		c.Pin = PinUnread
	}
	return c
}

// readStatement reads one statement, up to its semicolon or the end of the text.
func (w *sqlClassifier) readStatement() Class {
	w.class = Class{Kind: Write, Reason: ReasonRead, Footprint: Footprint{Known: true}, At: int(w.cur.From)}
	w.target, w.anyNameIsTarget, w.onlyQueries, w.dynamic = false, false, false, false
	w.depth, w.nctes, w.calling, w.arg, w.atomic = 0, 0, false, argNone, 0
	w.writeEffect, w.evaluates, w.unseen = effect{}, false, w.unseen[:0]
	w.fields, w.functionInFrom, w.sourceList = effect{}, false, false
	w.frames[0] = parenthesisLevel{fresh: true}
	w.prev = lex.Token{} // ignore the previous statement's last token
	first := w.cur
	w.readCommand()
	declares := w.cur.Word == lex.WFor && w.class.Reason == ReasonCursor
	if declares {
		w.class.Reason, w.onlyQueries = ReasonRead, true // provisional; the cursor's query determines the final reason
		w.advance()                                      // skip FOR; the query is read like a statement
	}
	w.readToEnd()
	if w.class.Kind != Write {
		return w.class
	}
	if w.dynamic {
		w.analyzeLiteralsAsDynamicSQL(first)
	}
	if !w.class.Bare && w.mayEvaluateExpressions() {
		w.applyImplicitCallEffects(first)
	}
	switch w.class.Reason {
	case ReasonRead:
		if declares {
			w.markNotReadAt(first, ReasonCursor)
		}
	case ReasonUtility:
		w.applyEffect(w.writeEffect.orNoEffect().merge(w.cat.writeEffects[""].orNoEffect()))
	default:
		if !w.onlyQueries || w.class.UserCode { // a query that merely needs the leader, such as one of pg_settings, fires no trigger or rule
			w.applyEffect(w.writeEffect.orNoEffect())
		}
	}
	w.class.SetsOnly = w.class.SetsOnly && !declares
	w.class.Constants = w.class.Constants || includesConstantSetting(w.class.Sets)
	if w.class.Reason == ReasonRead {
		w.class.Kind = Read
	} else {
		w.class.Unseen = string(w.unseen)
	}
	return w.class
}

// applyImplicitCallEffects adds to the statement's classification the side effects of functions
// that it may call implicitly, such as casts and operator support functions.
func (w *sqlClassifier) applyImplicitCallEffects(first lex.Token) {
	if w.fields.reason != ReasonUnreadable && (w.functionInFrom || w.sourceList) {
		w.applyEffectAt(first, w.fields)
	}
	if e := &w.cat.everywhere; e.reason != ReasonRead || e.userCode || e.lasting || e.hiddenReads {
		w.applyEffectAt(first, *e)
	}
	w.class.UserCode = w.class.UserCode || w.class.Reason == ReasonUtility
}

// mayEvaluateExpressions reports whether the statement may evaluate expressions.
func (w *sqlClassifier) mayEvaluateExpressions() bool {
	switch w.class.Reason {
	case ReasonTransaction, ReasonSavepoint, ReasonSetting:
		return false
	}
	return true
}

// analyzeLiteralsAsDynamicSQL analyzes a statement's string literals as SQL, because the statement calls a
// function that may execute them. The strings may also be just data, so they never force the
// session to keep its connection. Instead, the proxy queries the server for the session state
// afterwards.
func (w *sqlClassifier) analyzeLiteralsAsDynamicSQL(first lex.Token) {
	w.dependsOnLiteral = true
	e := w.analyzeBody(w.lex.Src[first.From:w.cur.From], false).strings.effect
	w.applyEffectOfOwnText(effect{reason: ReasonRead, sets: e.sets, schema: e.schema, temporary: e.temporary, lasting: e.lasting || e.pin&PinLibrary != 0})
}

// readCommand reads the leading words that identify the statement. The caller reads the remaining
// tokens as expressions, to find function calls.
func (w *sqlClassifier) readCommand() {
	switch w.cur.Word {
	case lex.WSelect, lex.WValues, lex.WWith, lex.WInsert, lex.WUpdate, lex.WDelete, lex.WMerge, lex.WExplain,
		lex.WCall, lex.WCopy, lex.WDeclare, lex.WExecute, lex.WPrepare:
		w.evaluates = true
	default:
		w.evaluates = w.cur.Kind == lex.TOpen
	}
	switch w.cur.Word {
	case lex.WSelect, lex.WValues, lex.WTable, lex.WWith:
		w.onlyQueries = true
	case lex.WInsert, lex.WUpdate, lex.WDelete, lex.WMerge:
		w.markNotRead(ReasonDML)
	case lex.WExplain:
		w.readExplain()
	case lex.WCopy:
		w.readCopy()
	case lex.WShow:
		w.class.Bare = true
		w.readShow()
	case lex.WBegin, lex.WStart:
		w.readBegin()
	case lex.WCommit, lex.WEnd:
		w.readTransactionEnd(Commit)
	case lex.WRollback, lex.WAbort:
		w.readTransactionEnd(Rollback)
	case lex.WSavepoint:
		w.markNotRead(ReasonSavepoint)
		w.readSavepoint(SavepointDefine)
	case lex.WRelease:
		w.markNotRead(ReasonSavepoint)
		w.readSavepoint(SavepointRelease)
	case lex.WSet, lex.WReset, lex.WDeallocate, lex.WDiscard, lex.WPrepare, lex.WExecute, lex.WDeclare, lex.WFetch, lex.WMove, lex.WClose,
		lex.WListen, lex.WUnlisten, lex.WLoad:
		w.readSessionCommand()
	case lex.WCreate, lex.WAlter, lex.WDrop, lex.WImport:
		w.readDDL()
	case lex.WDo:
		w.readDo()
	case lex.WLock:
		w.class.Bare, w.class.Locks = true, true
		w.markNotRead(ReasonLocking)
	case lex.WCall: // the procedure's effects come from the catalog
		w.markNotRead(ReasonUtility)
		w.anyNameIsTarget = true
	default:
		switch w.cur.Kind {
		case lex.TOpen: // a query in parentheses
		case lex.TWord:
			w.markNotRead(ReasonUtility)
			w.class.Bare = w.currentTokenIsOneOf("notify", "checkpoint")
			w.class.Nextval, w.anyNameIsTarget = !w.class.Bare, !w.class.Bare
		default:
			w.markNotRead(ReasonUnreadable)
		}
	}
}

// readExplain skips EXPLAIN and its options. Plans differ between servers, so EXPLAIN is routed
// like the statement that it explains.
func (w *sqlClassifier) readExplain() {
	w.advance()
	if w.cur.Kind == lex.TOpen && !w.beginsQuery() {
		for w.cur.Kind != lex.TClose && !w.atEnd() {
			w.advance()
		}
		w.advance()
	}
	for w.cur.Kind == lex.TWord && w.currentTokenIsOneOf("analyze", "analyse", "verbose") {
		w.advance()
	}
	w.prev = lex.Token{}
	switch w.cur.Word {
	case lex.WSelect, lex.WValues, lex.WTable, lex.WWith:
	case lex.WInsert, lex.WUpdate, lex.WDelete, lex.WMerge:
		w.markNotRead(ReasonDML)
	case lex.WExecute:
		w.markNotRead(ReasonSessionState)
		w.class.Prepared, w.class.Nextval, w.class.UserCode = PreparedAny, true, true
	case lex.WDeclare:
		w.markNotRead(ReasonSessionState)
	case lex.WCreate:
		w.readDDL()
	default:
		if w.cur.Kind != lex.TOpen {
			w.markNotRead(ReasonUtility)
		}
	}
}

// beginsQuery reports whether the current parenthesis encloses a query rather than options of
// EXPLAIN, whose names may be any word.
func (w *sqlClassifier) beginsQuery() bool {
	switch w.next.Word {
	case lex.WSelect, lex.WTable, lex.WWith:
		return true
	case lex.WValues:
		ahead := w.lex
		return ahead.Next().Kind == lex.TOpen
	default:
		return w.next.Kind == lex.TOpen
	}
}

// currentTokenIsOneOf reports whether the current token is one of the given words, ignoring case. Use it for
// words that have no lex.Word constant.
func (w *sqlClassifier) currentTokenIsOneOf(words ...string) bool {
	if w.cur.Kind != lex.TWord {
		return false
	}
	name := w.foldedName(w.cur)
	for _, s := range words {
		if string(name) == s {
			return true
		}
	}
	return false
}

// readCopy reads COPY up to its WHERE clause. COPY ... TO STDOUT may run on a follower if its table or
// query may. COPY to a file or program is specific to one server.
func (w *sqlClassifier) readCopy() {
	w.advance()
	if w.cur.Word == lex.WBinary {
		w.advance()
	}
	if w.cur.Kind == lex.TOpen {
		w.readParenthesized()
	} else {
		w.readCopyRelation()
	}
	client := w.next.Word == lex.WStdin || w.next.Word == lex.WStdout // the grammar treats STDIN and STDOUT alike
	switch {
	case w.cur.Word == lex.WFrom:
		w.markNotRead(ReasonUtility)
		w.class.CopyIn, w.class.Nextval = client, true
	case w.cur.Word != lex.WTo:
		w.markNotRead(ReasonUnreadable)
		w.class.CopyIn = true
	case !client:
		w.markNotRead(ReasonNodeSpecific)
	}
	w.frames[0].state = sColumns // the options that follow contain no calls
	for !w.atEnd() && (w.depth > 0 || w.cur.Word != lex.WWhere) {
		w.readToken()
	}
	w.frames[0].state = sExpr
}

// readCopyRelation reads the relation of COPY and its column list.
func (w *sqlClassifier) readCopyRelation() {
	w.frames[0].state = sItem
	for ; w.cur.Kind == lex.TWord || w.cur.Kind == lex.TQuoted || w.cur.Kind == lex.TDot; w.advance() {
		switch {
		case w.cur.Kind == lex.TDot:
		case w.prev.Kind != lex.TDot && (w.cur.Word == lex.WTo || w.cur.Word == lex.WFrom):
			return
		case w.next.Kind == lex.TDot:
			w.readSchemaQualifier()
		default:
			if w.copiesIntoRelation() {
				w.checkNameForImplicitCalls(&w.frames[0])
			}
			w.readRelation()
		}
	}
	w.frames[0].state = sColumns
	if w.cur.Kind == lex.TOpen {
		w.readParenthesized()
	}
}

// copiesIntoRelation reports whether FROM may follow the current name of COPY and its column list.
func (w *sqlClassifier) copiesIntoRelation() bool {
	next := w.next
	if ahead := w.lex; next.Kind == lex.TOpen {
		for next = ahead.Next(); next.Kind == lex.TComma || next.Kind == lex.TWord || next.Kind == lex.TQuoted; {
			next = ahead.Next()
		}
		next = ahead.Next()
	}
	return next.Word != lex.WTo
}

// readDDL reads CREATE, ALTER, DROP and IMPORT.
func (w *sqlClassifier) readDDL() {
	w.markNotRead(ReasonUtility)
	w.evaluates = false
	create, drop := w.cur.Word == lex.WCreate, w.cur.Word == lex.WDrop
	w.class.Nextval = w.cur.Word == lex.WAlter // a new column's default may call nextval
	w.anyNameIsTarget = w.class.Nextval
	if drop {
		w.class.Frees |= PinTemporary
	}
	w.advance()
	w.class.Schema = !w.currentTokenIsOneOf("index", "unique", "role", "user", "group", "database", "tablespace",
		"publication", "subscription", "statistics", "system", "collation", "conversion", "server")
	if create && w.currentTokenIsOneOf("index", "unique", "statistics") {
		w.readPlannerExpressions()
		return
	}
	w.class.Native = create && w.currentTokenIsOneOf("extension")
	for w.cur.Word == lex.WOr || w.cur.Word == lex.WReplace || w.cur.Word == lex.WLocal || w.cur.Word == lex.WGlobal {
		w.advance()
	}
	if w.currentTokenIsOneOf("database") {
		w.readDatabaseDDL(create, drop)
	} else if w.currentTokenIsOneOf("role", "user") { // ALTER SYSTEM is not handled here: it takes effect only when the configuration is reloaded
		w.readRoleOrDatabaseSettings()
	}
	temporary := create && (w.cur.Word == lex.WTemp || w.cur.Word == lex.WTemporary)
	w.class.Temporary = temporary
	for ; !w.atEnd(); w.readToken() {
		switch {
		case w.cur.Word == lex.WAtomic && w.prev.Word == lex.WBegin:
			w.atomic = 1
		case w.cur.Word == lex.WSelect: // CREATE TABLE ... AS SELECT: the keyword is not a column label here
			w.evaluates, w.prev = true, lex.Token{}
		case w.currentTokenIsOneOf("language"):
			w.class.Native = w.class.Native || strings.EqualFold(strings.Trim(string(w.text(w.next)), `"'`), "c")
		case w.cur.Word == lex.WCreate: // a nested CREATE in CREATE SCHEMA
			w.evaluates = false
		case w.cur.Word == lex.WDrop && w.prev.Word == lex.WCommit && w.prev2.Word == lex.WOn:
			if temporary { // the temporary table is dropped at commit; ON COMMIT is an error for a permanent table
				temporary, w.class.Schema = false, false
			}
		case w.cur.Word == lex.WExecute && w.prev.Word == lex.WAs: // CREATE TABLE ... AS EXECUTE
			w.class.Prepared = PreparedAny
		}
	}
	if temporary {
		w.addPin(PinTemporary)
	}
	w.class.Schema = w.class.Schema && w.class.Pin != PinTemporary
	if drop {
		w.class.Schema, w.class.Drop = false, w.class.Schema
	}
}

// readPlannerExpressions reads the rest of CREATE INDEX or CREATE STATISTICS. These change the Catalog
// only if their expressions run user code, which the planner then runs for reads of the table.
func (w *sqlClassifier) readPlannerExpressions() {
	statistics := w.currentTokenIsOneOf("statistics")
	for expressions := false; !w.atEnd(); {
		expressions = expressions || w.cur.Word == lex.WWhere || statistics && w.cur.Word == lex.WOn
		counts := expressions || w.depth > 0 // elsewhere, a parenthesis follows the name of a table or a method
		w.callsUserCode = false
		w.readToken()
		w.class.Schema = w.class.Schema || counts && w.callsUserCode
	}
	w.class.Schema = w.class.Schema && w.class.Pin != PinTemporary
}

// readDatabaseDDL reads CREATE, ALTER and DROP DATABASE.
func (w *sqlClassifier) readDatabaseDDL(create, drop bool) {
	w.advance()
	if create {
		w.class.Empties, w.class.Copies = w.readTemplateDatabaseName(), true
		return
	}
	for w.currentTokenIsOneOf("if", "exists") {
		w.advance()
	}
	if w.cur.Kind == lex.TWord || w.cur.Kind == lex.TQuoted {
		if name := w.truncatedName(); drop || w.renamesOrMovesDatabase() {
			w.class.Empties = name
		}
	}
	w.readRoleOrDatabaseSettings()
}

// readTemplateDatabaseName reads CREATE DATABASE from the name on, and returns the template database. The
// default is template1 (createdb in commands/dbcommands.c).
func (w *sqlClassifier) readTemplateDatabaseName() string {
	copied := "template1"
	if w.advance(); w.cur.Word == lex.WWith {
		w.advance()
	}
	for !w.atEnd() { // each iteration reads one "option [=] value"
		named := w.currentTokenIsOneOf("template")
		if w.advance(); w.currentTokenIsOneOf("limit") {
			w.advance()
		}
		for w.cur.Kind == lex.TOperator {
			w.advance()
		}
		switch {
		case !named || w.cur.Word == lex.WDefault:
		case w.cur.Kind == lex.TWord, w.cur.Kind == lex.TQuoted:
			copied = w.truncatedName()
		case w.cur.Kind == lex.TString:
			copied, _ = w.literalValue()
		}
		w.advance()
	}
	return copied
}

// renamesOrMovesDatabase advances, and reports whether ALTER DATABASE continues with RENAME or SET
// TABLESPACE. Both require that the database has no connections.
func (w *sqlClassifier) renamesOrMovesDatabase() bool {
	w.advance()
	return w.currentTokenIsOneOf("rename") || w.cur.Word == lex.WSet && bytes.EqualFold(w.text(w.next), []byte("tablespace"))
}

// readRoleOrDatabaseSettings reads the rest of a command on a role or database. If the command contains
// SET or RESET, it records that the default settings of later sessions may change.
func (w *sqlClassifier) readRoleOrDatabaseSettings() {
	for ; !w.atEnd(); w.readToken() {
		w.class.Defaults = w.class.Defaults || w.cur.Word == lex.WSet || w.cur.Word == lex.WReset
	}
}

// readDo reads a DO statement and analyzes the code in its string.
func (w *sqlClassifier) readDo() {
	w.markNotRead(ReasonUtility)
	var code []byte
	otherLanguage := false
	for w.advance(); !w.atEnd(); w.readToken() {
		switch text := w.text(w.cur); {
		case w.prev.Kind == lex.TWord && bytes.EqualFold(w.text(w.prev), []byte("language")):
			otherLanguage = !bytes.EqualFold(bytes.Trim(text, `"'`), []byte("plpgsql"))
		case w.cur.Kind == lex.TString:
			var exact bool
			if len(text) > maxSource { // too long to analyze, so spare the copy
				code = text
			} else if code, exact = unquote(text); !exact {
				w.applyEffect(dynamicSQL)
			}
		}
	}
	body := w.analyzeBody(code, otherLanguage)
	for _, word := range body.allNames() {
		w.recordUnloadedRelation([]byte(word))
	}
	e := w.cat.effectOfSource(&source{body: body}, &w.budget)
	w.applyEffectOfOwnText(e)
	w.class.Nextval = w.class.Nextval || e.nextval
	w.class.Schema = w.class.Schema || body.code.effect.pin&PinUnread != 0
}

// analyzeBody analyzes code inside the text, within the budget that is left for the text.
func (w *sqlClassifier) analyzeBody(src []byte, otherLanguage bool) body {
	const setUp = 64 // even an empty body needs allocations
	w.budget.spend(setUp)
	return analyzeSource(src, otherLanguage, &w.budget, &w.literalBudget)
}
