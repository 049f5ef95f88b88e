package session

import (
	"reflect"
	"sync/atomic"

	"github.com/lsnproxy/lsnproxy/internal/panics"
)

// counters are figures that only grow, counted by all loops. To add one takes a field here: the
// metrics show it by its name, with lsnproxy_ in front, and its help. What happens for every
// statement is counted by loop (counts).
type counters struct {
	LoginsRefused    atomic.Uint64 `name:"logins_refused_total" help:"Clients that could not prove who they are."`
	LoginsDelayed    atomic.Uint64 `name:"logins_delayed_total" help:"Answers to clients that waited because too many from their address could not prove who they are."`
	StrangersDropped atomic.Uint64 `name:"logins_dropped_total" help:"Clients sent away before they had proved who they are, because too many were at it."`
	Lookups          atomic.Uint64 `name:"login_lookups_total" help:"Questions to servers about clients that log in."`
	ServerResets     atomic.Uint64 `name:"server_resets_total" help:"Server connections that were reset for the next client because they had run user code or the catalog had changed."`
	WrongGuesses     atomic.Uint64 `name:"wrong_guesses_total" help:"Reads at level strong that ran again because the leader, asked meanwhile, told of a newer commit."`
}

// figures is what has happened so far, but for what each loop counts (counts).
type figures struct {
	metrics  metrics
	counters counters
	lately   atomic.Pointer[[]Traffic] // of the last minute
}

// Counters tells of each counter what it is called, what it counts, and how far it is.
func (s *Server) Counters(tell func(name, help string, value uint64)) {
	all := reflect.ValueOf(&s.counters).Elem()
	for i := range all.NumField() {
		tag := all.Type().Field(i).Tag
		tell(tag.Get("name"), tag.Get("help"), all.Field(i).Addr().Interface().(*atomic.Uint64).Load())
	}
	tell("recovered_panics_total", "Internal errors that the process has survived, in any of its parts. Each is a bug, and is logged with its stack.", panics.Count())
}
