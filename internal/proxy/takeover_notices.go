package proxy

import "github.com/lsnproxy/lsnproxy/internal/handover"

// A proxy sends a notice to the other proxies when one of its clients runs DDL, so that they reload
// their cached catalogs. After one or more take-overs, several processes of a proxy may be running,
// each connected to the next newer one. Only the newest is connected to the other proxies. So each
// process passes a notice from an older process on to the newer one, and the reverse.

// startDDLNotices makes this process notify other proxies and processes when one of its clients
// runs DDL. Further calls do nothing.
func (p *Proxy) startDDLNotices() {
	p.ddlNotices.Do(func() {
		p.server.ShareDefinitionChanges(func(notice []byte) {
			p.sendDDLNoticeToNewProcessOrPeers(notice)
			p.predecessor.forwardCancelOrDDLNotice(notice)
		})
	})
}

// sendDDLNoticeToNewProcessOrPeers sends a notice about a client's DDL to the process that has taken over from
// this one or, if there is none, to the other proxies. It does not block and may drop the notice;
// the receivers detect such a loss.
func (p *Proxy) sendDDLNoticeToNewProcessOrPeers(notice []byte) {
	s := p.successor.Load()
	if s == nil {
		p.lease.broadcastToOtherProxies(notice)
		return
	}
	select {
	case s.outbox <- handover.Message{Kind: handover.KindDDLNotice, Body: notice}:
	default:
	}
}

// handleCancelOrDDLNotice handles a cancel request or a notice about DDL, sent by another proxy or by the new
// process of a take-over. It also forwards the packet to the process that this one took over from,
// unless the packet canceled a statement in this process.
func (p *Proxy) handleCancelOrDDLNotice(packet []byte) {
	if p.server.ReceiveDefinitionChange(packet) || !p.server.Cancel(packet) {
		p.predecessor.forwardCancelOrDDLNotice(packet)
	}
}
