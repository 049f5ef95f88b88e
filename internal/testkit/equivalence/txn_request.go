package equivalence

import (
	"fmt"
	"slices"
	"strings"

	"github.com/lsnproxy/lsnproxy/wire"
)

var syncMessage = message{wire.Sync, ""}

// add adds one of texts to the next request, and usually sends that.
func (g *txnGenerator) add(texts ...string) {
	g.unsent = append(g.unsent, g.pickTxnSQL(texts))
	if !g.uses("batches", 4) {
		g.flush()
	}
}

// flush sends the unsent statements in a random form: as a query string, as a pipeline, or prepared in
// one request and executed in the next.
func (g *txnGenerator) flush() {
	texts := g.unsent
	g.unsent = nil
	switch {
	case len(texts) == 0:
	case len(texts) == 1 && g.uses("prepare", 4):
		g.execute(g.prepare(texts[0]))
	case !slices.ContainsFunc(texts, hasParameter) && g.IntN(5) < 3:
		g.send(newQuery(strings.Join(texts, "; ")))
	default:
		var messages []message
		syncsEach := g.IntN(3) == 0
		for i, sql := range texts {
			messages = append(messages, newParse("", sql), g.bindTenant("", "", sql), newDescribeOrClose(wire.Describe, 'P', ""), newExecute("", 0))
			if syncsEach || i == len(texts)-1 {
				messages = append(messages, syncMessage)
			}
		}
		g.send(messages...)
	}
}

// send adds a step, after that of the unsent statements.
func (g *txnGenerator) send(messages ...message) {
	g.flush()
	g.turns = append(g.turns, Scene{{g.session, messages}})
}

// prepare prepares a statement in a request of its own.
func (g *txnGenerator) prepare(sql string) preparedStatement {
	p := preparedStatement{fmt.Sprint("s", len(g.prepared)), sql}
	g.prepared = append(g.prepared, p)
	g.send(newParse(p.name, sql), newDescribeOrClose(wire.Describe, 'S', p.name), syncMessage)
	return p
}

func (g *txnGenerator) execute(p preparedStatement) {
	g.send(g.bindTenant("", p.name, p.sql), newExecute("", 0), syncMessage)
}

func hasParameter(sql string) bool { return strings.Contains(sql, "$1") }

// bindTenant returns a Bind message with a tenant for the statement's parameter, if it has one.
func (g *txnGenerator) bindTenant(portal, name, sql string) message {
	values := encodeInt16(0)
	if hasParameter(sql) {
		tenant := g.pickTenant()
		values = encodeInt16(1) + encodeInt32(len(tenant)) + tenant
	}
	return message{wire.Bind, portal + "\x00" + name + "\x00" + encodeInt16(0) + values + encodeInt16(0)}
}
