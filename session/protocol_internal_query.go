package session

import (
	"errors"

	"github.com/lsnproxy/lsnproxy/internal/relay"
)

// queryAfterBatch is like Internally, but runs after the response to a batch. If the
// connection is lost together with session state, or was terminated on purpose, it returns a FATAL
// error, as a direct connection would.
func (s *session) queryAfterBatch(run func() error) error {
	err := s.relay.Internally(run)
	var lost *relay.ConnLostError
	if !errors.As(err, &lost) {
		return err
	}
	s.front.Out.Reset(s.held.Conn)
	if hadState := s.discardLostConn(); !hadState && !lost.EndsSession { // no session state is known to be lost
		return nil
	}
	clientErr := newConnLossClientError(lost.Cause, s.req.FatalErr)
	clientErr.Severity = "FATAL"
	return clientErr
}

// queryAfterResponse is like Internally, but runs after a response that has left a transaction open. The client learns
// with its next request if the transaction fails or is lost.
func (s *session) queryAfterResponse(run func() error) error {
	err := s.relay.Internally(run)
	if lost, ok := errors.AsType[*relay.ConnLostError](err); ok {
		return s.handleIdleConnLoss(lost)
	}
	return err
}
