package session

import (
	"github.com/lsnproxy/lsnproxy/internal/clientsettings"
	"github.com/lsnproxy/lsnproxy/internal/request"
	"github.com/lsnproxy/lsnproxy/route"
	"github.com/lsnproxy/lsnproxy/wire"
)

// canForwardReadyForQuery reports whether the server's ReadyForQuery can be forwarded to the client at
// once. It can if the proxy has nothing left to query, check or send for this batch.
func (s *session) canForwardReadyForQuery() bool {
	c := &s.req.Cycle
	switch {
	case !c.AllClientResponsesReceived(), s.txn.IsDeferred(), s.settings.HasDeferred(), s.token.Memory.IsTokenReportDue(), c.Class.Signals:
		return false
	case c.ReadyStatus == wire.InTx && (c.Class.Reset != route.ResetNone || clientsettings.MayReset(&c.Class, s.req.DefaultsUse) || s.out.ChecksMarkerInTxn()):
		return false
	case c.ReadyStatus != wire.Idle && c.Commit != request.NoCommit:
		return false
	case c.ReadyStatus == wire.Idle && (c.MayCommit && s.fetchesLSNAfterCommit() || s.req.MayChangeSettings()):
		return false
	}
	return !s.inTxnInStatementMode()
}
