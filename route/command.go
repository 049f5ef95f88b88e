package route

import (
	"bytes"
	"strings"
	"unicode/utf8"

	"github.com/lsnproxy/lsnproxy/route/internal/lex"
)

// readBegin reads BEGIN and START TRANSACTION. A follower refuses SERIALIZABLE and READ WRITE even
// if a later option overrides them.
func (w *sqlClassifier) readBegin() {
	w.class.Kind, w.class.Reason = Begin, ReasonTransaction
	only, writes, serializable, repeats := false, false, false, false
	for w.advance(); !w.atEnd(); w.advance() {
		switch {
		case w.cur.Word == lex.WOnly && w.prev.Word == lex.WRead:
			only = true
		case w.cur.Word == lex.WWrite && w.prev.Word == lex.WRead:
			writes = true
		case w.cur.Word == lex.WSerializable:
			serializable = true
		case w.currentTokenIsOneOf("repeatable"):
			repeats = true
		}
	}
	if only && !writes && !serializable {
		w.class.Kind = BeginReadOnly
	}
	w.class.Plain = !only && !serializable && !repeats
}

// readSavepoint reads the name that follows SAVEPOINT, RELEASE or ROLLBACK TO.
func (w *sqlClassifier) readSavepoint(command Savepoint) {
	w.advance()
	if command != SavepointDefine && w.cur.Word == lex.WSavepoint && w.next.Kind != lex.TEnd && w.next.Kind != lex.TSemicolon {
		w.advance()
	}
	if w.cur.Kind != lex.TQuoted && (w.cur.Kind != lex.TWord || w.cur.Word.Reserved()) {
		return
	}
	name := w.truncatedName()
	if w.advance(); w.atEnd() && name != "" {
		w.class.Savepoint, w.class.Name = command, name
	}
}

// readTransactionEnd reads COMMIT, ROLLBACK and their synonyms. ROLLBACK TO, COMMIT PREPARED and
// ROLLBACK PREPARED do not end the current transaction, and are classified as writes.
func (w *sqlClassifier) readTransactionEnd(k Kind) {
	w.class.Kind, w.class.Reason = k, ReasonTransaction
	for w.advance(); !w.atEnd(); w.advance() {
		switch w.cur.Word {
		case lex.WTo:
			w.class.Kind, w.class.Reason = Write, ReasonSavepoint
			if k == Rollback {
				w.readSavepoint(SavepointRollback)
				return
			}
		case lex.WPrepared:
			w.class.Kind = Write
		case lex.WChain:
			w.class.Chain = w.prev.Word != lex.WNo
		}
	}
}

// readSessionCommand reads the commands that use or change the state of the server session.
func (w *sqlClassifier) readSessionCommand() {
	w.markNotRead(ReasonSessionState)
	w.class.Releases = w.cur.Word == lex.WDeallocate || w.cur.Word == lex.WDiscard || w.cur.Word == lex.WClose
	switch w.cur.Word {
	case lex.WSet:
		w.readSet()
	case lex.WReset:
		w.class.Reason = ReasonSetting
		w.advance()
		if name, ok := w.readSettingName(); ok {
			w.recordReset(name)
		}
	case lex.WDeallocate:
		w.readDeallocate()
	case lex.WDiscard:
		w.readDiscard()
	case lex.WPrepare:
		w.advance()
		if w.cur.Word == lex.WTransaction && w.next.Kind == lex.TString {
			w.class.Reason = ReasonTransaction
			return
		}
		w.addPin(PinPrepared)
		w.class.Prepared = PreparedAny
		w.advance()                                               // skip the name: a following parenthesis has parameter types
		if w.readToEnd(); w.class.Sets != "" || w.class.Dynamic { // the settings change later, at EXECUTE
			w.addPin(PinSetting)
		}
	case lex.WExecute:
		w.advance()
		w.readPreparedStatementName(PreparedExecute)
		w.class.Nextval, w.class.UserCode = true, true
	case lex.WDeclare:
		w.class.Reason, w.class.Opens = ReasonCursor, true
		for ; w.cur.Word != lex.WFor && !w.atEnd(); w.advance() {
			if w.cur.Word == lex.WHold && w.prev.Word == lex.WWith {
				w.addPin(PinCursor)
			}
		}
	case lex.WFetch, lex.WMove:
		w.class.Reason = ReasonCursor
	case lex.WClose:
		w.class.Reason = ReasonCursor
		w.class.Frees |= PinCursor
	case lex.WListen:
		w.class.Bare, w.class.Listen = true, true
		w.addPin(PinListen)
	case lex.WUnlisten:
		w.class.Bare, w.class.Listen = true, true
		w.class.Frees |= PinListen
	case lex.WLoad:
		w.addPin(PinLibrary)
	}
}

// readSet reads SET up to the value (set_rest in gram.y).
func (w *sqlClassifier) readSet() {
	w.class.Reason = ReasonSetting
	w.advance()
	switch {
	case w.next.Kind != lex.TWord && w.next.Kind != lex.TQuoted || w.next.Word == lex.WTo: // the current word is the setting's name
	case w.cur.Word == lex.WLocal:
		w.class.Local = true
		w.advance()
	case w.cur.Word == lex.WSession && w.next.Word != lex.WAuthorization && w.next.Word != lex.WCharacteristics:
		w.advance()
	}
	if w.cur.Word == lex.WConstraints || w.cur.Word == lex.WTransaction && w.next.Kind == lex.TWord && w.next.Word != lex.WTo {
		w.class.Reason = ReasonTransaction // SET CONSTRAINTS and SET TRANSACTION last only until the transaction ends
		return
	}
	name, ok := w.readSettingName()
	if own, found := strings.CutPrefix(name, variablePrefix); found {
		w.readProxyVariable(own)
	}
	w.class.Name = name
	w.class.Constants = w.class.Local && isConstantSetting(name)
	w.class.UserCode = w.class.UserCode || w.class.Local && name == "seed" // the seed outlasts the transaction, so the connection needs a reset
	switch {
	case name == "transaction_isolation", name == "transaction_read_only", name == "transaction_deferrable":
		w.class.Reason = ReasonTransaction
	case name == "" && ok: // SESSION CHARACTERISTICS
		if !w.class.Local {
			w.readCharacteristics()
		}
	case !w.class.Local || !ok:
		w.recordSettingChange(name)
		if w.acceptDefaultValue() {
			w.class.Reset, w.class.Resets = ResetSettings, resetOf(name)
		}
	case w.acceptDefaultValue():
		w.class.Resets = resetOf(name)
	}
}

// readCharacteristics records only the settings that SET SESSION CHARACTERISTICS names. A session would
// otherwise keep the server's present values of the others.
func (w *sqlClassifier) readCharacteristics() {
	for ; !w.atEnd(); w.advance() {
		switch {
		case w.currentTokenIsOneOf("isolation"):
			w.recordSettingChange("default_transaction_isolation")
		case w.currentTokenIsOneOf("only", "write"):
			w.recordSettingChange("default_transaction_read_only")
		case w.currentTokenIsOneOf("deferrable"):
			w.recordSettingChange("default_transaction_deferrable")
		}
	}
}

// acceptDefaultValue skips TO or = after a setting's name, and reports whether the value is DEFAULT.
// TIME ZONE LOCAL means the same (zone_value in gram.y).
func (w *sqlClassifier) acceptDefaultValue() bool {
	zone := w.prev.Word == lex.WZone
	if w.cur.Word == lex.WTo || w.cur.Kind == lex.TOperator && string(w.text(w.cur)) == "=" {
		w.advance()
	}
	return w.cur.Word == lex.WDefault || zone && w.cur.Word == lex.WLocal
}

func (w *sqlClassifier) recordReset(name string) {
	if own, found := strings.CutPrefix(name, variablePrefix); found && w.atEnd() {
		w.class.Owns = "\x00" + own + "="
	}
	w.class.Reset, w.class.Resets, w.class.Name = ResetSettings, resetOf(name), name
	w.recordSettingChange(name)
	if name == AllSettings {
		w.class.Name = ""
	}
}

// variablePrefix begins the names of the proxy's variables.
const variablePrefix = "lsnproxy."

// readProxyVariable reads the value that SET gives a proxy variable. It ignores values that the
// proxy cannot use, such as lists. To a server, the variable is an ordinary custom setting.
func (w *sqlClassifier) readProxyVariable(name string) {
	if w.cur.Word != lex.WTo && !(w.cur.Kind == lex.TOperator && string(w.text(w.cur)) == "=") {
		return
	}
	w.advance()
	value, ok := w.literalValue()
	if w.advance(); ok && w.atEnd() {
		w.class.Owns = "\x00" + name + "=" + value
	}
}

// literalValue returns the current token as the value of a setting or option, and whether it could
// be decoded. DEFAULT gives "".
func (w *sqlClassifier) literalValue() (string, bool) {
	text := w.text(w.cur)
	switch {
	case w.cur.Word == lex.WDefault:
		return "", true
	case w.cur.Kind == lex.TWord, w.cur.Kind == lex.TQuoted:
		name := w.foldedName(w.cur)
		return string(name), len(name) > 0
	case w.cur.Kind == lex.TNumber:
		return string(text), true
	case w.cur.Kind == lex.TString && text[0] == '\'' && bytes.IndexByte(text, '\\') < 0:
		// A literal that is continued on another line ('a' newline 'b') is not decoded.
		s := strings.ReplaceAll(string(text[1:len(text)-1]), "''", "\x00")
		return strings.ReplaceAll(s, "\x00", "'"), !strings.Contains(s, "'")
	default:
		return "", false
	}
}

// readSettingName reads the name of a setting as SET, RESET and SHOW accept it: dotted, or in one
// of the SQL standard's forms. It returns the name in lower case, because PostgreSQL ignores the
// case of setting names even if they are quoted.
func (w *sqlClassifier) readSettingName() (string, bool) {
	switch {
	case w.cur.Word == lex.WTime && w.next.Word == lex.WZone:
		w.advance()
		w.advance()
		return "timezone", true
	case w.cur.Word == lex.WSession && w.next.Word == lex.WAuthorization:
		w.advance()
		w.advance()
		return "session_authorization", true
	case w.cur.Word == lex.WTransaction && w.next.Word == lex.WIsolation: // TRANSACTION ISOLATION LEVEL
		w.advance()
		w.advance()
		w.advance()
		return "transaction_isolation", true
	case w.cur.Word == lex.WSession && w.next.Word == lex.WCharacteristics: // sets several settings at once
		return "", true
	case w.cur.Word == lex.WSchema && w.next.Kind == lex.TString:
		w.advance()
		return "search_path", true
	case w.cur.Word == lex.WNames:
		w.advance()
		return "client_encoding", true
	case w.cur.Word == lex.WXML && w.next.Word == lex.WOption:
		w.advance()
		w.advance()
		return "xmloption", true
	}
	return w.readDottedName()
}

func (w *sqlClassifier) readDottedName() (string, bool) {
	var name []byte
	for w.cur.Kind == lex.TWord || w.cur.Kind == lex.TQuoted {
		part := w.foldedName(w.cur)
		if len(part) == 0 {
			break
		}
		name = append(name, part...)
		if w.advance(); w.cur.Kind != lex.TDot {
			return strings.ToLower(string(name)), true
		}
		name = append(name, '.')
		w.advance()
	}
	return "", false
}

// readShow reads SHOW.
func (w *sqlClassifier) readShow() {
	show := w.cur
	w.advance()
	name, ok := w.readSettingName()
	own, found := strings.CutPrefix(name, variablePrefix)
	switch {
	case !ok || !w.atEnd():
		w.markNotReadAt(show, ReasonUnreadable)
	case found:
		w.class.Kind, w.class.Reason, w.class.Name = Own, ReasonOwn, own
	case !w.recordSettingRead(name):
		w.markNotReadAt(show, ReasonNodeSpecific)
	}
}

// readDeallocate reads DEALLOCATE [PREPARE] name or ALL.
func (w *sqlClassifier) readDeallocate() {
	w.advance()
	if w.cur.Word == lex.WPrepare && (w.next.Kind == lex.TWord || w.next.Kind == lex.TQuoted) {
		w.advance()
	}
	w.class.Frees |= PinPrepared
	if w.cur.Word == lex.WAll {
		w.class.Reset, w.class.Prepared = ResetDeallocateAll, PreparedEnds
		return
	}
	w.class.Reset = ResetDeallocate
	if w.readPreparedStatementName(PreparedDeallocate); w.class.Name == "" {
		w.class.Reset = ResetDeallocateAll // the statement's name is not known
	}
}

// readPreparedStatementName reads the name of a prepared statement.
func (w *sqlClassifier) readPreparedStatementName(p Prepared) {
	switch w.cur.Kind {
	case lex.TWord, lex.TQuoted:
		w.class.Prepared, w.class.Name = p, w.truncatedName()
		w.advance() // skip the name: a following parenthesis has arguments
	default:
		w.class.Prepared = PreparedAny
	}
}

// readDiscard reads DISCARD.
func (w *sqlClassifier) readDiscard() {
	w.advance()
	switch {
	case w.cur.Word == lex.WAll:
		w.class.Reset, w.class.Prepared, w.class.Sets = ResetDiscardAll, PreparedEnds, AllSettings
		w.class.Frees = ^PinNone
	case w.cur.Word == lex.WTemp, w.cur.Word == lex.WTemporary:
		w.class.Frees |= PinTemporary
	case w.currentTokenIsOneOf("sequences"):
		w.class.Frees |= PinSequence
	}
}

// truncatedName returns the identifier that the current token stands for, truncated to the length
// that a server keeps.
func (w *sqlClassifier) truncatedName() string {
	text := w.text(w.cur)
	var name []byte
	if text[0] == '"' {
		name = bytes.ReplaceAll(text[1:len(text)-1], []byte(`""`), []byte(`"`))
	} else {
		for _, c := range text {
			name = append(name, lex.Lower[c])
		}
	}
	if len(name) > lex.MaxName {
		n := lex.MaxName
		for n > 0 && !utf8.RuneStart(name[n]) {
			n--
		}
		name = name[:n]
	}
	return string(name)
}
