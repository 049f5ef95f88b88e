package stats

import (
	"reflect"
	"sync/atomic"

	"github.com/lsnproxy/lsnproxy/route"
)

// Counters counts events of all event loops. To add a metric, add a tagged field: it is exported
// under its name, prefixed with lsnproxy_. Events that occur for every statement are counted per
// loop instead, without atomic operations.
type Counters struct {
	LoginsRefused    atomic.Uint64 `name:"logins_refused_total" help:"Client logins that failed authentication."`
	LoginsDelayed    atomic.Uint64 `name:"logins_delayed_total" help:"Authentication responses delayed because of repeated failed logins from the client's address."`
	StrangersDropped atomic.Uint64 `name:"logins_dropped_total" help:"Unauthenticated clients disconnected because too many connections were waiting to authenticate."`
	Lookups          atomic.Uint64 `name:"login_lookups_total" help:"Role lookups that the proxy sent to servers for client logins."`
	ServerResets     atomic.Uint64 `name:"server_resets_total" help:"Server connections reset before the next client used them, because they had run user code or the catalog had changed."`
	WrongGuesses     atomic.Uint64 `name:"wrong_guesses_total" help:"Speculative reads at level strong that were retried because the leader's LSN, queried in parallel, did not confirm their result."`

	LeaderVisibilityWaits    atomic.Uint64 `name:"leader_visibility_waits_total" help:"Statements that waited for the leader to make visible a commit that their session had already read on a follower."`
	LeaderVisibilityTimeouts atomic.Uint64 `name:"leader_visibility_timeouts_total" help:"Waits for a commit to become visible on the leader that timed out."`

	QueryTimeouts           atomic.Uint64 `name:"query_timeouts_total" help:"Clients disconnected by query_timeout."`
	IdleTransactionTimeouts atomic.Uint64 `name:"idle_transaction_timeouts_total" help:"Clients disconnected by idle_transaction_timeout."`
	ClientIdleTimeouts      atomic.Uint64 `name:"client_idle_timeouts_total" help:"Clients disconnected by client_idle_timeout or by their idle_session_timeout."`

	// The following fields have no struct tags, because their metrics are exported through
	// Server.Stat and admin.Sessions instead.
	Clients, Replications            atomic.Uint64 // connections accepted
	SilentConnections                atomic.Uint64 // connections closed because a follower stopped responding
	Retries                          atomic.Uint64 // reads retried after their connection was lost
	ReplayChecks, ReplayChecksFailed atomic.Uint64 // queries for a follower's replay LSN before a read
	SettingsSyncs                    atomic.Uint64 // times that a session's settings were applied to a connection
	UnknownOutcomes                  atomic.Uint64 // connections lost during a commit
	LostWrites, UnknownWriteStatuses atomic.Uint64 // writes lost in a failover (SQLSTATE LS001), and writes that may have been lost (LS003)
	TokensImported, TokensRefused    atomic.Uint64
	Cancels, Panics                  atomic.Uint64
	Pins                             [route.PinCount]atomic.Uint64 // times a session was pinned, by reason
	Pinned                           atomic.Int64                  // sessions that are pinned now
}

// Report calls report with the metric name, help text and value of each tagged counter.
func (c *Counters) Report(report func(name, help string, value uint64)) {
	for field, value := range reflect.ValueOf(c).Elem().Fields() {
		if field.Tag != "" {
			report(field.Tag.Get("name"), field.Tag.Get("help"), value.Addr().Interface().(*atomic.Uint64).Load())
		}
	}
}
