package session

import (
	"cmp"
	"strconv"
	"time"

	"github.com/lsnproxy/lsnproxy/internal/clientsettings"
	"github.com/lsnproxy/lsnproxy/internal/sqlstate"
	"github.com/lsnproxy/lsnproxy/wire"
)

// No server can enforce PostgreSQL's timeouts on a client that is idle or in a deferred transaction, because it has no server
// session of its own. The proxy does, with the same errors.

var (
	errIdleSessionTimeout = &wire.Error{
		Severity: "FATAL", Code: sqlstate.IdleSessionTimeout, Message: "terminating connection due to idle-session timeout",
	}
	errIdleInTransactionSessionTimeout = &wire.Error{
		Severity: "FATAL", Code: sqlstate.IdleInTransactionTimeout, Message: "terminating connection due to idle-in-transaction timeout",
	}
	errTransactionTimeout = &wire.Error{
		Severity: "FATAL", Code: sqlstate.TransactionTimeout, Message: "terminating connection due to transaction timeout",
	}
)

// remainingTxnTime returns what transaction_timeout leaves of the open transaction. It is 0 if there is no limit.
func (s *session) remainingTxnTime() time.Duration {
	if s.settings.Timeouts.Txn() == 0 {
		return 0
	}
	return cmp.Or(s.settings.Timeouts.Txn()-s.loop.Since(s.txnStart), -1)
}

// restartTxnTimeoutSQL returns the commands that make a server count transaction_timeout from the client's BEGIN, in a transaction
// that has just been replayed up to that. A server starts its timer only when the setting changes from 0
// (assign_transaction_timeout in tcop/postgres.c), so the last command only restores the value.
func (s *session) restartTxnTimeoutSQL() (commands []string) {
	if left := s.remainingTxnTime(); left != 0 {
		for _, ms := range [...]int64{0, max(1, left.Milliseconds()), s.settings.Timeouts.Txn().Milliseconds()} {
			commands = append(commands, "SET LOCAL transaction_timeout = "+strconv.FormatInt(ms, 10))
		}
	}
	return commands
}

// shortestServerTimeout returns the shortest timeout that is enabled, or 0 if none is.
func shortestServerTimeout(t clientsettings.Timeouts) time.Duration {
	return shorterTimeout(t.IdleSession(), shorterTimeout(t.IdleInTxn(), t.Txn()))
}
