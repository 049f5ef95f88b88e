package definitions

import "github.com/lsnproxy/lsnproxy/lsn"

// ReloadAfterCutover discards all catalogs and the WAL positions of their changes, which belong to
// the previous cluster, and starts to load the catalogs again. The WAL stream must be stopped.
func (k *Keeper) ReloadAfterCutover() {
	for _, d := range k.allDatabases() {
		d.mu.Lock()
		d.mu.streamed.last = lsn.Position{}
		d.invalidateLocked()
		d.mu.Unlock()
	}
}
