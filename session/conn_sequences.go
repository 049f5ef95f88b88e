package session

import (
	"github.com/lsnproxy/lsnproxy/route"
	"github.com/lsnproxy/lsnproxy/wire"
)

// The server's session remembers what nextval has given there last, for currval
// and lastval. So what may call nextval, or ask for its value, on a connection
// where another session has called it takes that away first: a session gets its
// own value, or PostgreSQL's own error that there is none.
//
// To hold a connection after each nextval would end pooling for all who have
// columns with sequences. So it begins when a user of the database has asked,
// outside a transaction, for what an earlier statement left: from then on
// sessions of that user are pinned by what may call nextval.

// sequenceResetForBatch is sequences for a batch in whatever state of the transaction.
func (s *session) sequenceResetForBatch(b *batch) []string {
	class := &s.cycle.class
	switch {
	case !s.onLeader:
	case s.txnStatus == wire.Failed:
		if class.Nextval && class.Multi && !s.hasForeignSequenceState() { // behind a ROLLBACK
			s.serverConn.Writer = s.id
		}
	case class.Nextval || class.Currval || !b.complete:
		return s.claimSequenceState(class)
	}
	return nil
}

// claimSequenceState readies the held connection for a batch that may call nextval or ask
// for its value. It returns the query to go in front, if there has to be one.
func (s *session) claimSequenceState(class *route.Class) []string {
	c := s.serverConn
	foreign := s.hasForeignSequenceState()
	c.Writer = s.id
	if class.Currval && !class.Multi && s.txnStatus == idleStatus {
		s.user.usesCurrval.Store(true)
	}
	if foreign {
		return []string{"DISCARD SEQUENCES"}
	}
	return nil
}

// hasForeignSequenceState reports whether another session has called nextval on the held connection.
func (s *session) hasForeignSequenceState() bool {
	return s.serverConn.Writer != s.id && s.serverConn.Writer != 0
}
