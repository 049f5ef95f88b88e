package request

import (
	"slices"

	"github.com/lsnproxy/lsnproxy/internal/exchange"
	"github.com/lsnproxy/lsnproxy/internal/prepared"
	"github.com/lsnproxy/lsnproxy/internal/variable"
	"github.com/lsnproxy/lsnproxy/route"
	"github.com/lsnproxy/lsnproxy/wire"
)

// The server runs EXPLAIN (LSNPROXY) and SHOW of a proxy variable, but the proxy replaces their rows.

// EXPLAIN (LSNPROXY) is sent as a plain EXPLAIN to the node where the statement itself would run.
// So the statement is routed, prepared, described and checked as usual, in any protocol and format,
// but is not executed. The proxy replaces only the result rows.

// rewriteExplainOption overwrites the LSNPROXY option of an EXPLAIN in text with COSTS 0, and
// reports whether it found the option. The length stays the same, so error positions match the
// client's text.
func (r *Request) rewriteExplainOption(text []byte) bool {
	if r.Settings.Syntax.Encoding != route.EncodingASCIISafe {
		return false
	}
	from, to, ok := route.Explained(text, r.Settings.Syntax.StandardStrings)
	if ok {
		option := text[from:to]
		for i := copy(option, "(COSTS 0"); i < len(option)-1; i++ {
			option[i] = ' '
		}
	}
	return ok
}

// portalPurpose says how the proxy replaces the rows of a portal.
type portalPurpose struct {
	purpose  exchange.Purpose
	variable string // for exchange.PurposeShowVariable
}

// RecordPortalPurpose records whether the proxy replaces the rows of a portal. It must be called for
// every Bind, because names are reused. stmt is nil if the proxy has not stored the statement.
func (r *Request) RecordPortalPurpose(portal []byte, stmt *prepared.Statement, kind route.Kind) {
	var p portalPurpose
	if stmt != nil && stmt.IsProxyExplain() {
		p.purpose = exchange.PurposeExplain
	} else if stmt != nil && kind == route.Own {
		class := r.ClassifyStatement(stmt)
		if p.variable = variable.ShownBy(&class); p.variable != "" {
			p.purpose = exchange.PurposeShowVariable
		}
	}
	if p.purpose == exchange.PurposeNone {
		delete(r.portalPurposes, string(portalKey(portal)))
		return
	}
	if r.portalPurposes == nil || len(r.portalPurposes) >= maxPortalPurposes {
		r.portalPurposes = make(map[string]portalPurpose)
	}
	r.portalPurposes[string(portalKey(portal))] = p
}

// ForgetPortals is called when the transaction has ended, and its portals with it.
func (r *Request) ForgetPortals() { r.portalPurposes = nil }

// maxPortalPurposes limits the recorded portals, which include those that SQL has closed. Past it, the
// older ones are forgotten, and return the server's rows.
const maxPortalPurposes = 1024

// portalKey returns the part of a portal's name that the server compares (MAX_PORTALNAME_LEN in utils/mmgr/portalmem.c).
func portalKey(name []byte) []byte { return name[:min(len(name), 63)] }

// DefineShownVariablesSQL returns the commands that keep the server from rejecting the batch's SHOW
// statements. RESET defines a custom setting. It returns nil in a failed transaction, where that would fail.
func (r *Request) DefineShownVariablesSQL(b *Batch) (queries []string) {
	for _, name := range b.ShownVariables {
		if r.Txn.ServerStatus() != wire.Failed && slices.Contains(variable.Showable, name) && !r.Settings.HasVariable(name) {
			queries = append(queries, "RESET "+variable.Prefix+name)
		}
	}
	return queries
}

// ServerShowsVariable reports whether the server's row has a value that the session has set. The token
// is never taken from there, because it advances with each write.
func (r *Request) ServerShowsVariable(name string, row []byte) bool {
	return name != "token" && len(exchange.FirstColumn(row)) > 0 && (r.Settings.HasVariable(name) || route.HasSetting(r.Class.Sets, variable.Prefix+name))
}
