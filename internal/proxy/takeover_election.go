package proxy

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/lsnproxy/lsnproxy/failover"
	"github.com/lsnproxy/lsnproxy/internal/config"
	"github.com/lsnproxy/lsnproxy/internal/handover"
)

// proxyIdentity returns the settings by which other proxies recognize this proxy. Without
// cluster.bind there are no other proxies, so only the failover mode matters.
func proxyIdentity(c *config.Config) handover.Identity {
	k, mode := &c.Cluster, c.Failover.Mode.String()
	if k.Bind == "" {
		return handover.Identity{Mode: mode}
	}
	return handover.Identity{Mode: mode, ID: k.MemberID(), Bind: k.Bind, Advertise: k.Advertise, Label: k.Label, Key: k.Key, Data: k.Data}
}

// canOldAndNewProcessShareIdentity reports whether the old and the new process of a take-over can act under this
// identity at the same time. That is the case for a proxy that is not in a cluster and never
// promotes a server. Even if such a proxy follows Patroni, it makes no decisions for other proxies.
func canOldAndNewProcessShareIdentity(s handover.Identity) bool {
	return s.Bind == "" && s.Mode != failover.Promote.String()
}

// handOverElection stops this process's part in the election and sends the election state to the
// new process. It also returns the state, so that this process can rejoin the election if the
// take-over fails.
func (p *Proxy) handOverElection(link *handover.Link) (electionState []byte, err error) {
	ctx, cancel := context.WithTimeout(p.ctx, 2*p.currentConfig().Cluster.Election)
	defer cancel()
	electionState, err = p.election.Leave(ctx, func(message []byte) { _ = link.Send(handover.Message{Kind: handover.KindElection, Body: message}) })
	if err != nil {
		return nil, err
	}
	p.log.Info("handed the election over to the new process", "process", link.PeerPID)
	return electionState, link.Send(handover.Message{Kind: handover.KindElectionState, Body: electionState})
}

// resumeElection rejoins the election after the new process failed before it began to serve. It
// does nothing if no state was handed over.
func (p *Proxy) resumeElection(electionState []byte) {
	if electionState == nil {
		return
	}
	if err := p.election.Return(p.ctx, electionState); err != nil {
		p.log.Error("could not rejoin the election after a failed take-over", "error", err)
		return
	}
	p.log.Info("rejoined the election after a failed take-over")
}

// requestElectionState asks the old process for its election state and waits for it. It returns nil
// if the old process has none.
func (b *oldProcessConn) requestElectionState() (electionState []byte, err error) {
	if b == nil || !b.hasElectionState {
		return nil, nil
	}
	if err := b.link.Send(handover.Message{Kind: handover.KindElectionStateRequest}); err != nil {
		return nil, err
	}
	select {
	case electionState = <-b.electionState:
		return electionState, nil
	case <-b.done:
		return nil, errors.New("the running proxy did not hand over its election state")
	}
}

// waitForWriteLease waits until this process has a write lease (its permission to write), if the old
// process accepts writes. Otherwise writes that work in the old process would block in this
// process. It returns at once during a failover, when no proxy has a lease.
func (p *Proxy) waitForWriteLease(timeout time.Duration) error {
	if !p.predecessor.canWrite {
		return nil
	}
	for end := time.Now().Add(timeout); ; time.Sleep(5 * time.Millisecond) {
		s := p.election.State()
		epoch, _, may := p.election.MayWrite(time.Now())
		switch {
		case may && p.board.View().Epoch == epoch, s.Coordinator != "" && s.Decree.Epoch > 0 && s.Decree.Leader == "":
			return nil
		case !p.predecessor.isServing():
			return errors.New("the running proxy exited or canceled the take-over")
		case time.Now().After(end):
			return fmt.Errorf("the running proxy accepts writes, but the new process could not get a write lease: %s", s.Trouble)
		}
	}
}
