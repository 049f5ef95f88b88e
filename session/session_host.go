package session

import (
	"cmp"
	"time"

	"github.com/lsnproxy/lsnproxy/internal/placement"
	"github.com/lsnproxy/lsnproxy/internal/request"
	"github.com/lsnproxy/lsnproxy/internal/setting"
	"github.com/lsnproxy/lsnproxy/internal/token"
	"github.com/lsnproxy/lsnproxy/internal/wait"
	"github.com/lsnproxy/lsnproxy/topology"
	"github.com/lsnproxy/lsnproxy/wire"
)

// host is a session as the packages below it see it. It implements the interface Session of each,
// which documents the methods.
type host session

// request.Session

func (h *host) IsTxnForFollower() bool { return (*session)(h).isTxnForFollower() }

func (h *host) MustWaitForLeaderConn() bool { return h.source.MustWaitForLeader(h.settings.Current) }

func (h *host) EndsBatchBefore(b *request.Batch, typ byte, size int) bool {
	if (*session)(h).detectLeadingBegin(b) {
		return true
	}
	b.EndsWithFlush = (*session)(h).mustSplitFollowerTxnBatch(b, typ, size)
	return b.EndsWithFlush
}

// outbound.Session

func (h *host) IsReadOnly() bool      { return h.readOnly }
func (h *host) VerifiesCommits() bool { return h.srv.options().SyncCommits }
func (h *host) MaxStatements() int    { return h.srv.options().Statements }

// relay.Session

func (h *host) IsTerminated() bool { return h.terminated }

func (h *host) MayContinueOnLeader() bool { return (*session)(h).mayContinueOnLeader() }

func (h *host) AwaitStandbys() error { return (*session)(h).awaitStandbyConfirmation() }

func (h *host) CheckHangUp() (topology.Instant, error) { return (*session)(h).checkClientDisconnect() }

func (h *host) ServerEndedSession(e *wire.Error) bool { return (*session)(h).serverEndedSession(e) }

func (h *host) MayForwardReady() bool       { return (*session)(h).canForwardReadyForQuery() }
func (h *host) Variable(name string) string { return (*session)(h).variableValue(name) }
func (h *host) CoverCommits() error         { return (*session)(h).coverCommitsOfBatch() }

func (h *host) RecordExportedSnapshots(row []byte) { (*session)(h).recordExportedSnapshots(row) }

// BeforeOutput records a commit that the output tells the client of.
func (h *host) BeforeOutput() {
	(*session)(h).recordReportedCommit()
	h.token.DelayAck()
}

func (h *host) RecordNotification() {
	if h.held.OnLeader {
		h.token.RecordNotification(h.held.Conn.Node)
	}
}

func (h *host) RecordRejectedSetting(e *wire.Error) {
	h.srv.rejectedSettings.Record(h.held.Conn, e, h.srv.board.View().Nodes[h.held.Conn.Node].Address, h.srv.log)
}

func (h *host) FinishAnsweredSteps() {
	(*session)(h).finishSteps()
	h.requestStart = h.loop.Clock() // the time so far belongs to those statements
}

// cursor.Session

// MayBufferCursor reports whether the session's reads may go to followers, so that buffering a cursor's rows is of use.
func (h *host) MayBufferCursor() bool {
	return !h.txn.IsOpen() && h.held.Conn == nil && h.poolMode == ModeTransaction && !h.readOnly &&
		h.policy.Session.Level != placement.LevelLeader && !h.policy.Session.Advise && !h.noCursorBuffering
}

func (h *host) StopBufferingCursors() { h.noCursorBuffering = true }
func (h *host) ServeNextBatch() error { return (*session)(h).serveNextBatch() }
func (h *host) LastRoute() any        { return h.lastRoute }
func (h *host) SetLastRoute(r any)    { h.lastRoute = r.(routeDecision) }

// token.Session

func (h *host) Policy() *placement.Policy     { return h.policy.Current }
func (h *host) Waiter() *wait.Waiter          { return &h.waiter }
func (h *host) Options() token.Options        { return h.srv.options().tokenOptions() }
func (h *host) HasWriteLease(node int) bool   { return h.srv.mayWriteTo(node) }
func (h *host) IsFormerSystem(id uint64) bool { return h.srv.isFormerSystemID(id) }
func (h *host) MustStop() bool                { return (*session)(h).mustStopForShutdown() }

// checkout.Session

func (h *host) LeaderWait() time.Duration               { return h.srv.options().LeaderWait }
func (h *host) EpochIfWritable(node int) (uint64, bool) { return h.srv.leaderEpochIfWritable(node) }
func (h *host) AreWritesPaused() bool                   { return h.srv.WritesPaused() }
func (h *host) KeepsWaitingForLeader() bool             { return (*session)(h).shouldKeepWaitingForLeader() }
func (h *host) IsClosing() bool                         { return h.srv.closing.Load() }
func (h *host) IsGraceOver() bool                       { return h.srv.graceExpired.Load() }

func (h *host) WithClusterState(e *wire.Error) *wire.Error {
	return (*session)(h).addClusterStateToError(e)
}

func (h *host) SpareConnTimeout() time.Duration {
	return cmp.Or(time.Duration(h.srv.spareWait.Load()), spareConnTimeout)
}

func (h *host) NeedsStartupSettings() bool {
	return h.req.DefaultsUse == setting.ReadsDefaults && !(*session)(h).onShortcut()
}
