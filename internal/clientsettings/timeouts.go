package clientsettings

import (
	"strconv"
	"strings"
	"time"

	"github.com/lsnproxy/lsnproxy/backend"
)

// Timeouts holds a session's values of PostgreSQL's timeouts, in milliseconds to keep an idle session small. 0 means none.
type Timeouts struct{ idleSession, idleInTxn, txn int32 }

func parseTimeouts(settings *backend.Settings) Timeouts {
	parse := func(name string) int32 { return parseDurationSettingMillis(settings.Of(name)) }
	return Timeouts{parse("idle_session_timeout"), parse("idle_in_transaction_session_timeout"), parse("transaction_timeout")}
}

// IdleSession returns idle_session_timeout.
func (t Timeouts) IdleSession() time.Duration { return time.Duration(t.idleSession) * time.Millisecond }

// IdleInTxn returns idle_in_transaction_session_timeout.
func (t Timeouts) IdleInTxn() time.Duration { return time.Duration(t.idleInTxn) * time.Millisecond }

// Txn returns transaction_timeout.
func (t Timeouts) Txn() time.Duration { return time.Duration(t.txn) * time.Millisecond }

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
