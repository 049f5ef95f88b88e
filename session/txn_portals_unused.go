package session

import (
	"github.com/lsnproxy/lsnproxy/internal/exchange"
	"github.com/lsnproxy/lsnproxy/internal/txn"
)

// closePortals closes portals of the transaction before the batch is sent. A second Close of a portal is not an error.
func (s *session) closePortals(portals ...*txn.Portal) error {
	if len(portals) == 0 {
		return nil
	}
	return s.relay.Internally(func() error {
		s.out.EnsureBuffer()
		for _, p := range portals {
			s.txn.Record().ClosePortal(p.Name())
			s.req.ClosePortal(p.Name(), exchange.Step{})
		}
		return s.relay.SyncAndAwait()
	})
}
