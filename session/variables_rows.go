package session

import (
	"errors"

	"github.com/lsnproxy/lsnproxy/internal/exchange"
	"github.com/lsnproxy/lsnproxy/internal/prepared"
	"github.com/lsnproxy/lsnproxy/internal/variable"
	"github.com/lsnproxy/lsnproxy/route"
	"github.com/lsnproxy/lsnproxy/wire"
)

// The server runs EXPLAIN (LSNPROXY) and SHOW of a proxy variable, but the proxy replaces their rows.

// portalPurpose says how the proxy replaces the rows of a portal.
type portalPurpose struct {
	purpose  exchange.Purpose
	variable string // for exchange.PurposeShowVariable
}

// recordPortalPurpose records whether the proxy replaces the rows of a portal. It must be called for
// every Bind, because names are reused. stmt is nil if the proxy has not stored the statement.
func (s *session) recordPortalPurpose(portal []byte, stmt *prepared.Statement, kind route.Kind) {
	var p portalPurpose
	if stmt != nil && stmt.IsProxyExplain() {
		p.purpose = exchange.PurposeExplain
	} else if stmt != nil && kind == route.Own {
		class := s.classifyStatement(stmt)
		if p.variable = variable.ShownBy(&class); p.variable != "" {
			p.purpose = exchange.PurposeShowVariable
		}
	}
	if p.purpose == exchange.PurposeNone {
		delete(s.portalPurposes, string(portalKey(portal)))
		return
	}
	if s.portalPurposes == nil || len(s.portalPurposes) >= maxPortalPurposes {
		s.portalPurposes = make(map[string]portalPurpose)
	}
	s.portalPurposes[string(portalKey(portal))] = p
}

// maxPortalPurposes limits the recorded portals, which include those that SQL has closed. Past it, the
// older ones are forgotten, and return the server's rows.
const maxPortalPurposes = 1024

// portalKey returns the part of a portal's name that the server compares (MAX_PORTALNAME_LEN in utils/mmgr/portalmem.c).
func portalKey(name []byte) []byte { return name[:min(len(name), 63)] }

// serverShowsVariable reports whether the server's row has a value that the session has set. The token
// is never taken from there, because it advances with each write.
func (s *session) serverShowsVariable(name string, row []byte) bool {
	return name != "token" && len(exchange.FirstColumn(row)) > 0 && (s.settings.HasVariable(name) || route.HasSetting(s.cycle.class.Sets, variable.Prefix+name))
}

// writeVariableRow adds the row of a SHOW to the output.
func (s *session) writeVariableRow(name string) error {
	if name == "token" {
		if err := s.coverCommitsOfBatch(); err != nil {
			return err
		}
	}
	s.front.Out.AppendMessage(s.held.Conn, func(b []byte) []byte { return wire.AppendDataRow(b, s.variableValue(name)) })
	return nil
}

var errNoCommitLSN = errors.New("could not determine the WAL position of the last write")

// coverCommitsOfBatch advances the token past the commits earlier in the running batch. Their LSN comes
// from the leader's next health check, because the connection is still in use. If there is none, the
// connection counts as lost: the server has gone on, so the SHOW alone cannot fail.
func (s *session) coverCommitsOfBatch() error {
	if s.recordReportedCommit(); s.token.Memory.HasPendingWrite() {
		s.token.ResolveDespiteCancel()
	}
	if s.token.Memory.HasPendingWrite() {
		return &connLostError{cause: errNoCommitLSN}
	}
	return nil
}
