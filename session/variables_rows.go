package session

import (
	"errors"
	"time"

	"github.com/lsnproxy/lsnproxy/route"
	"github.com/lsnproxy/lsnproxy/wire"
)

// The server runs EXPLAIN (LSNPROXY) and SHOW lsnproxy.token, but the proxy replaces their rows. The
// token cannot be set before the batch, as other variables are, because the batch may commit first.

func showsToken(class *route.Class) bool { return class.Kind == route.Own && class.Name == "token" }

// recordPortalPurpose records whether the proxy replaces the rows of a portal. It must be called for
// every Bind, because names are reused. stmt is nil if the proxy has not stored the statement.
func (s *session) recordPortalPurpose(portal []byte, stmt *statement, kind route.Kind) {
	purpose := purposeNone
	if stmt != nil && stmt.isProxyExplain() {
		purpose = purposeExplain
	} else if stmt != nil && kind == route.Own {
		if class := s.classifyStatement(stmt); showsToken(&class) {
			purpose = purposeShowToken
		}
	}
	if purpose == purposeNone {
		delete(s.portalPurposes, string(portalKey(portal)))
		return
	}
	if s.portalPurposes == nil || len(s.portalPurposes) >= maxPortalPurposes {
		s.portalPurposes = make(map[string]stepPurpose)
	}
	s.portalPurposes[string(portalKey(portal))] = purpose
}

// maxPortalPurposes limits the recorded portals, which include those that SQL has closed. Past it, the older ones are
// forgotten, and return the server's rows.
const maxPortalPurposes = 1024

// portalKey returns the part of a portal's name that the server compares (MAX_PORTALNAME_LEN in utils/mmgr/portalmem.c).
func portalKey(name []byte) []byte { return name[:min(len(name), 63)] }

var errNoCommitLSN = errors.New("could not determine the WAL position of the last write")

// writeTokenRow adds the row of SHOW lsnproxy.token to the output. The LSN of a commit earlier in the
// batch comes from the leader's next health check, because the connection is still in use. If there
// is none, the connection counts as lost: the server has gone on, so the SHOW alone cannot fail.
func (s *session) writeTokenRow() error {
	if s.recordReportedCommit(); s.tokenState.HasPendingWrite() {
		s.awaitPendingLSNsDespiteCancel()
		if s.tokenState.HasPendingWrite() {
			return &connLostError{cause: errNoCommitLSN}
		}
	}
	s.clientOut.appendMessage(s.serverConn, func(b []byte) []byte { return wire.AppendDataRow(b, s.variableValue("token")) })
	return nil
}

// awaitPendingLSNsDespiteCancel is for a wait after a completed statement. A cancel is then meant for a later one.
func (s *session) awaitPendingLSNsDespiteCancel() {
	deadline, cancelled := time.Now().Add(s.srv.options().LeaderWait), false
	for again := true; again; {
		cancelled, s.cancelled = cancelled || s.cancelled, false
		again = !s.updateTokenWithPendingLSNs(deadline) && s.cancelled
	}
	s.cancelled = s.cancelled || cancelled
}
