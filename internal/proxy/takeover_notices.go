package proxy

import "github.com/lsnproxy/lsnproxy/internal/handover"

// A proxy reports its clients' DDL to the other proxies, so that they reload their catalogs. The
// processes of a take-over form a chain, of which only the newest is connected to those proxies. So
// each process relays a DDL notice onward, in the direction in which the notice travels.

// startDDLNotices makes this process report its clients' DDL. Further calls do nothing.
func (p *Proxy) startDDLNotices() {
	p.ddlNotices.Do(func() {
		p.server.ShareDefinitionChanges(func(notice []byte) {
			p.sendNoticeOutward(notice)
			p.predecessor.forwardCancel(notice)
		})
	})
}

// sendNoticeOutward sends a DDL notice to the newer process or, if there is none, to the other
// proxies. It does not block, and may drop the notice, which the receivers detect.
func (p *Proxy) sendNoticeOutward(notice []byte) {
	s := p.successor.Load()
	if s == nil {
		p.lease.broadcast(notice)
		return
	}
	select {
	case s.outbox <- handover.Message{Kind: handover.KindDDLNotice, Body: notice}:
	default:
	}
}

// receivePacket handles a DDL notice or a cancel request from another proxy or from the newer
// process. It forwards the packet to the older process, unless it cancelled a session here.
func (p *Proxy) receivePacket(packet []byte) {
	if p.server.ReceiveDefinitionChange(packet) || !p.server.Cancel(packet) {
		p.predecessor.forwardCancel(packet)
	}
}
