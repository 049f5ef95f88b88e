package session

import (
	"github.com/lsnproxy/lsnproxy/internal/request"
	"github.com/lsnproxy/lsnproxy/internal/sqlstate"
	"github.com/lsnproxy/lsnproxy/internal/txnsetup"
	"github.com/lsnproxy/lsnproxy/route"
	"github.com/lsnproxy/lsnproxy/wire"
)

// errUnreplicatedRead rejects a read of a sequence or an unlogged table in a transaction that
// cannot move to the leader. On a follower, a sequence may appear up to 32 values ahead of the
// leader's value, and an unlogged table cannot be read.

var errUnreplicatedRead = &wire.Error{
	Code: sqlstate.FeatureNotSupported, Message: "cannot read a sequence or an unlogged table, or run dynamic SQL, in a transaction that must stay on a follower",
	Detail: "A follower does not have the leader's values. The transaction cannot move to the leader because it has a snapshot or a cursor on the follower.",
	Hint:   "Begin the transaction without READ ONLY or with /* lsnproxy: consistency=leader */, or make this its first query.",
}

// rejectSequenceOrUnloggedRead returns errUnreplicatedRead if the batch may read a sequence or an
// unlogged table.
func (s *session) rejectSequenceOrUnloggedRead(class *route.Class, text string) error {
	switch {
	case class.Reason == route.ReasonDML || class.Reason == route.ReasonUtility: // the follower rejects the statement as a write
		return nil
	case class.Unreplicated || class.Dynamic:
		return errUnreplicatedRead
	case class.Reason != route.ReasonUnknownRelation && class.Unseen == "":
		return nil
	}
	// A relation is missing from the catalog, so ask the follower. Parsing a statement locks every
	// relation that it reads, including through views, so pg_locks shows whether one of them is a
	// sequence. It also takes a snapshot.
	if err := s.ensureTxnIsFresh(request.AnyRead()); err != nil {
		return err
	}
	locks, err := txnsetup.LocksSequence(&s.relay, text)
	if err == nil && locks {
		return errUnreplicatedRead
	}
	return err
}
