package definitions

import "github.com/lsnproxy/lsnproxy/lsn"

// ReloadAfterCutover discards and reloads all catalogs after the proxy has switched to another
// PostgreSQL cluster. It also forgets the WAL positions of catalog changes, which belong to the
// previous cluster. The caller must have stopped the WAL stream.
func (k *Keeper) ReloadAfterCutover() {
	for _, d := range k.allDatabases() {
		d.mu.Lock()
		d.mu.streamed.last = lsn.Position{}
		d.invalidateCatalogLocked()
		d.mu.Unlock()
	}
}
