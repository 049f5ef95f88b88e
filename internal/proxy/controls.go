package proxy

import (
	"maps"
	"slices"
	"time"

	"github.com/lsnproxy/lsnproxy/admin"
)

// listControls returns the controls that are in force on this proxy.
func (p *Proxy) listControls() (all []admin.Control) {
	add := func(kind string, databases map[string]time.Time) {
		for _, name := range slices.Sorted(maps.Keys(databases)) {
			all = append(all, admin.Control{Kind: kind, Target: name, Since: databases[name]})
		}
	}
	paused, suspended, disabled := p.server.Restrictions()
	add(admin.ControlPause, paused)
	add(admin.ControlSuspend, suspended)
	add(admin.ControlDisable, disabled)
	return all
}
