package route

import (
	"bytes"

	"github.com/lsnproxy/lsnproxy/route/internal/lex"
)

// Control describes a BEGIN, COMMIT or ROLLBACK statement that is valid on every server, so that
// the proxy can respond to it without contacting a server.
type Control struct {
	Tag      string // the command tag for CommandComplete
	Snapshot bool   // the command asks for REPEATABLE READ or SERIALIZABLE
	// Isolation is the level that the command names, as SHOW prints it, or empty.
	Isolation string
}

// ParseControl parses a BEGIN, COMMIT or ROLLBACK statement. Unlike Classify, it checks the
// statement's whole syntax (TransactionStmt in gram.y). It returns false for any other text, and
// for AND CHAIN.
func ParseControl(sql []byte) (Control, bool) {
	p := transactionCommandParser{lexer: lex.Lexer{Src: sql, Conforming: true}}
	p.token = p.lexer.Next()
	var c Control
	switch {
	case p.accept("begin"):
		c.Tag = "BEGIN"
		p.acceptWorkOrTransaction()
		return c, p.acceptTransactionModes(&c) && p.atEnd()
	case p.accept("start", "transaction"):
		c.Tag = "START TRANSACTION"
		return c, p.acceptTransactionModes(&c) && p.atEnd()
	case p.accept("commit"), p.accept("end"):
		c.Tag = "COMMIT"
	case p.accept("rollback"), p.accept("abort"):
		c.Tag = "ROLLBACK"
	default:
		return c, false
	}
	p.acceptWorkOrTransaction()
	p.accept("and", "no", "chain")
	return c, p.atEnd()
}

// ImportedSnapshot returns the identifier in a SET TRANSACTION SNAPSHOT statement, or "" for any other text.
func ImportedSnapshot(sql []byte) string {
	p := transactionCommandParser{lexer: lex.Lexer{Src: sql, Conforming: true}}
	p.token = p.lexer.Next()
	if !p.accept("set", "transaction", "snapshot") || p.token.Kind != lex.TString {
		return ""
	}
	id, _ := unquote(sql[p.token.From:p.token.To])
	if p.token = p.lexer.Next(); !p.atEnd() {
		return ""
	}
	return string(id)
}

type transactionCommandParser struct {
	lexer lex.Lexer
	token lex.Token
}

// accept consumes the words if all of them come next.
func (p *transactionCommandParser) accept(words ...string) bool {
	l, t := p.lexer, p.token
	for _, word := range words {
		if t.Kind != lex.TWord || int(t.To-t.From) != len(word) || !bytes.EqualFold(l.Src[t.From:t.To], []byte(word)) {
			return false
		}
		t = l.Next()
	}
	p.lexer, p.token = l, t
	return true
}

// acceptWorkOrTransaction consumes the optional WORK or TRANSACTION after a command.
func (p *transactionCommandParser) acceptWorkOrTransaction() {
	_ = p.accept("work") || p.accept("transaction")
}

// acceptTransactionModes consumes a list of transaction modes, and reports false if it ends in a comma.
func (p *transactionCommandParser) acceptTransactionModes(c *Control) bool {
	for comma := false; ; {
		switch {
		case p.accept("isolation", "level", "repeatable", "read"):
			c.Snapshot, c.Isolation = true, "repeatable read"
		case p.accept("isolation", "level", "serializable"):
			c.Snapshot, c.Isolation = true, "serializable"
		case p.accept("isolation", "level", "read", "committed"):
			c.Isolation = "read committed"
		case p.accept("isolation", "level", "read", "uncommitted"):
			c.Isolation = "read uncommitted"
		case p.accept("read", "only"), p.accept("read", "write"), p.accept("deferrable"), p.accept("not", "deferrable"):
		default:
			return !comma
		}
		if comma = p.token.Kind == lex.TComma; comma {
			p.token = p.lexer.Next()
		}
	}
}

// atEnd reports whether only semicolons are left.
func (p *transactionCommandParser) atEnd() bool {
	for p.token.Kind == lex.TSemicolon {
		p.token = p.lexer.Next()
	}
	return p.token.Kind == lex.TEnd
}
