package definitions

import "time"

// Nothing is loaded for a database that no session is using. When a load is due there, its catalog is
// discarded instead, so it can never be used while outdated. The next request starts the load.

// idleTicks is the number of ticks of refreshLoop without a request after which a database is idle.
const idleTicks = 3

// markUsed records a request, and starts the loads that were put off while the database was idle.
func (d *Database) markUsed() {
	d.mu.Lock()
	d.unusedTicks.Store(0)
	suspended := d.mu.suspended
	if suspended {
		d.mu.suspended, d.mu.resumedAt = false, time.Now()
		d.mu.due = d.startFullLoadLocked()
	}
	d.mu.Unlock()
	if suspended {
		d.startRelationMapLoad()
	}
}

// countUnusedTick is called at each tick of refreshLoop.
func (d *Database) countUnusedTick() {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.unusedTicks.Store(min(d.unusedTicks.Load()+1, idleTicks))
}

// suspendIfIdleLocked is called instead of starting a load of the catalog or the relation map. It reports
// whether the database is idle, and if so discards the catalog. That is necessary for a map too:
// without one, the WAL stream does not report the database's catalog changes.
func (d *Database) suspendIfIdleLocked() bool {
	if d.unusedTicks.Load() < idleTicks || len(d.mu.waiters) > 0 {
		return false
	}
	d.catalog.Store(nil)
	d.mu.suspended, d.mu.due, d.mu.nextFullLoad = true, d.mu.started+1, d.mu.started+1
	if d.mu.data != nil {
		d.mu.data = &catalogData{digest: d.mu.data.digest}
	}
	return true
}

// ResumedAt returns when a request last found the catalog discarded because the database was idle.
func (d *Database) ResumedAt() time.Time {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.mu.resumedAt
}
