package route

import (
	"bytes"
	"strings"

	"github.com/lsnproxy/lsnproxy/route/internal/lex"
)

// LongText scans a query string that is too long to buffer, piece by piece. It looks for session
// state that the proxy cannot query from the server afterwards: custom settings, loaded libraries,
// and the state of C functions. It does not recognize string literals and comments, so it may
// report false positives.
type LongText struct {
	catalog *Catalog
	pending []byte // the end of the text so far, which has not been examined
	found   effect
	work    budget // the work on commands that may change custom settings
}

const (
	// lookahead is how much text after a word is examined with it.
	lookahead = 256
)

// NewLongText returns a LongText that looks names up in c, which may be nil.
func NewLongText(c *Catalog) *LongText {
	if c == nil {
		c = fallbackCatalog
	}
	return &LongText{catalog: c, found: noEffect}
}

// Add examines the next piece of the text.
func (t *LongText) Add(piece []byte) {
	t.pending = append(t.pending, piece...)
	t.examinePendingWords(len(t.pending) - lookahead)
}

// Class finishes the scan and returns the class of the text. After the text has run, the caller
// must still query the server for all session state that the server can list.
func (t *LongText) Class() Class {
	t.examinePendingWords(len(t.pending))
	return Class{Reason: ReasonUnreadable, Pin: t.found.pin, Sets: Union(t.found.sets, AnySetting)}
}

// examinePendingWords examines the pending words that begin before end, and drops them from the buffer.
func (t *LongText) examinePendingWords(end int) {
	text, i := t.pending, 0
	for i < end {
		from := i
		for i < len(text) && lex.IsIdentifierByte(text[i]) {
			i++
		}
		if i == from {
			i++
		} else if i-from < lookahead {
			t.examineWord(text[from:i], text[from:min(from+lookahead, len(text))])
		}
	}
	t.pending = text[:copy(text, text[i:])]
}

// examineWord records the session state that one word of the query may create. The second argument
// is the text that begins with that word.
func (t *LongText) examineWord(word, context []byte) {
	var buf [lex.MaxName]byte
	rest := bytes.TrimLeft(context[len(word):], " \t\r\n")
	quoted := len(context) > len(word) && context[len(word)] == '"'
	name := word[:min(len(word), lex.MaxName)]
	if !quoted {
		name = lex.AppendFoldedIdentifier(buf[:0], word)
	}
	if e, ok := t.catalog.writeEffects[string(name)]; ok {
		t.addEffect(e)
	}
	switch {
	case string(name) == "set" && mayNameCustomSetting(rest) && hasDottedName(rest), string(name) == "set_config":
		t.readSetting(context)
	case len(rest) == 0:
	case string(name) == "load" && mayBeginWithFileName(rest):
		t.addEffect(effect{pin: PinLibrary})
	case rest[0] == '(' || rest[0] == '/' || rest[0] == '-' || quoted: // a call, perhaps after a comment
		t.addEffect(t.catalog.functions[string(name)])
	}
}

// mayNameCustomSetting reports whether the text after SET may name a custom setting. It returns
// false if the text begins with three plain words. This check is far cheaper than tokenizing, and
// the word "set" is common in prose.
func mayNameCustomSetting(text []byte) bool {
	words := 0
	for i, c := range text {
		switch {
		case c == ' ':
		case !lex.IsIdentifierByte(c):
			return true
		case i == 0 || text[i-1] == ' ':
			if words++; words == 3 {
				return false
			}
		}
	}
	return true
}

// hasDottedName reports whether the second or third token of the text after SET is a dot, as in
// SET [SESSION] app.name. That is not so in UPDATE.
func hasDottedName(text []byte) bool {
	l := lex.Lexer{Src: text, Conforming: true}
	l.Next()
	second, third := l.Next(), l.Next()
	return second.Kind == lex.TDot || third.Kind == lex.TDot
}

// mayBeginWithFileName reports whether text may begin with the quoted file name of a LOAD command. It
// returns false for a quote followed by other punctuation, which more likely closes a string that
// ends in the word "load".
func mayBeginWithFileName(text []byte) bool {
	if len(text) > 1 && lex.Lower[text[0]] == 'e' {
		text = text[1:]
	}
	return len(text) > 1 && (text[0] == '$' || text[0] == '\'') && (lex.IsIdentifierByte(text[1]) || bytes.IndexByte([]byte("$/."), text[1]) >= 0)
}

// readSetting records the custom setting that SET or set_config at the beginning of text may
// change.
func (t *LongText) readSetting(text []byte) {
	if !t.work.spendBytes(len(text)) {
		t.found.pin |= PinSetting
		return
	}
	r := codeAnalyzer{found: &codeAnalysis{effect: noEffect, budget: &t.work}, src: text}
	r.tokens, _ = tokenize(text, true, &t.work)
	if t.work.exceeded() {
		t.found.pin |= PinSetting
	}
	switch {
	case r.identifierAt(0) == "set_config" && r.tokenKind(1) == lex.TOpen:
		r.readSetConfig(1)
	case r.tokenKind(2) == lex.TDot || r.identifierAt(1) == "session" && r.tokenKind(3) == lex.TDot:
		r.readSet(1)
	}
	t.addEffect(r.found.effect)
}

func (t *LongText) addEffect(e effect) {
	t.found.pin |= e.pin
	if len(t.found.sets) > MaxSettingsLen || e.sets != "" && t.work.exceeded() {
		t.found.pin |= PinSetting
		return
	}
	for name := range strings.FieldsSeq(e.sets) {
		if isCustomSetting(name) {
			t.work.spendBytes(mergeCost(t.found.sets, name))
			t.found.sets = Union(t.found.sets, name)
		}
	}
}
