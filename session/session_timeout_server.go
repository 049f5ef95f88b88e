package session

import (
	"cmp"
	"strconv"
	"strings"
	"time"

	"github.com/lsnproxy/lsnproxy/backend"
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

// serverTimeouts holds a session's values of idle_session_timeout, idle_in_transaction_session_timeout and transaction_timeout.
type serverTimeouts struct{ idleSession, idleInTxn, txn millis }

type millis int32

func (m millis) duration() time.Duration { return time.Duration(m) * time.Millisecond }

func parseServerTimeouts(settings *backend.Settings) serverTimeouts {
	parse := func(name string) millis { return millis(parseDurationSettingMillis(settings.Of(name))) }
	return serverTimeouts{parse("idle_session_timeout"), parse("idle_in_transaction_session_timeout"), parse("transaction_timeout")}
}

// shortest returns the shortest timeout that is enabled, or 0 if none is.
func (t serverTimeouts) shortest() time.Duration {
	return shorterTimeout(t.idleSession.duration(), shorterTimeout(t.idleInTxn.duration(), t.txn.duration()))
}

// remainingTxnTime returns what transaction_timeout leaves of the open transaction. It is 0 if there is no limit.
func (s *session) remainingTxnTime() time.Duration {
	if s.serverTimeouts.txn == 0 {
		return 0
	}
	return cmp.Or(s.serverTimeouts.txn.duration()-s.loop.Since(s.txnStart), -1)
}

// restartTxnTimeoutSQL returns the commands that make a server count transaction_timeout from the client's BEGIN, in a transaction
// that has just been replayed up to that. A server starts its timer only when the setting changes from 0
// (assign_transaction_timeout in tcop/postgres.c), so the last command only restores the value.
func (s *session) restartTxnTimeoutSQL() (commands []string) {
	if left := s.remainingTxnTime(); left != 0 {
		for _, ms := range [...]int64{0, max(1, left.Milliseconds()), int64(s.serverTimeouts.txn)} {
			commands = append(commands, "SET LOCAL transaction_timeout = "+strconv.FormatInt(ms, 10))
		}
	}
	return commands
}

// millisPerUnit lists the units in which SHOW prints a setting that is stored in milliseconds.
var millisPerUnit = map[string]int32{"ms": 1, "s": 1000, "min": 60_000, "h": 3_600_000, "d": 86_400_000}

// parseDurationSettingMillis parses a time as SHOW prints it, such as "1500ms" or "2min". PostgreSQL limits
// such a setting to an int32 of milliseconds. Any other text gives 0.
func parseDurationSettingMillis(text string) int32 {
	unit := strings.TrimLeft(text, "0123456789")
	if unit == "" {
		return 0
	}
	n, _ := strconv.ParseInt(strings.TrimSuffix(text, unit), 10, 32)
	return int32(n) * millisPerUnit[unit]
}
