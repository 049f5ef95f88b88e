package session

import (
	"cmp"

	"github.com/lsnproxy/lsnproxy/internal/placement"
	"github.com/lsnproxy/lsnproxy/internal/sqlstate"
	"github.com/lsnproxy/lsnproxy/internal/token"
	"github.com/lsnproxy/lsnproxy/wire"
)

// checkForLostWrites tells the client, once, if a failover has lost something that the session wrote or read.
func (s *session) checkForLostWrites() error {
	return s.reportLostWrite(s.token.CheckForLoss(s.srv.board.View()))
}

// reportLostWrite returns err, unless that is about a lost write and the session's policy asks only for a warning.
func (s *session) reportLostWrite(err error) error {
	e, ok := err.(*wire.Error)
	if !ok || s.policy.Current.Lost == placement.LostError || e.Code != sqlstate.WriteLost && e.Code != sqlstate.WriteStatusUnknown {
		return err
	}
	e.Severity = "WARNING"
	s.front.Out.AppendMessage(s.held.Conn, e.AppendNotice)
	return s.relay.Flush() // send the warning now, because output that is still buffered is dropped if the read is retried
}

func (o *Options) tokenOptions() token.Options {
	return token.Options{LeaderWait: o.LeaderWait, VisibilityTimeout: cmp.Or(o.Overtake, defaultVisibilityTimeout), IgnorePositions: o.IgnorePositions}
}
