package definitions

import (
	"context"
	"errors"
	"strconv"
	"strings"
	"time"

	"github.com/lsnproxy/lsnproxy/internal/freshness"
	"github.com/lsnproxy/lsnproxy/lsn"
)

// Freshness returns the record of when the database's tables were last changed.
func (d *Database) Freshness() *freshness.Database { return d.freshness }

// streamObserver adapts a Database to freshness.Observer.
type streamObserver struct{ *Database }

func (o streamObserver) CatalogChanged(at lsn.Position, xid uint32) {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.mu.streamed.add(at, xid)
	o.invalidateCatalogLocked()
}

func (o streamObserver) TemporaryChanged() {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.mu.streamed.refresh = true
}

func (o streamObserver) MapNeeded() { o.startRelationMapLoad() }

// walCatalogChanges is what the WAL stream has reported about the catalog.
type walCatalogChanges struct {
	last lsn.Position // position of the last catalog change
	xids []uint32     // catalog-changing transactions that the loaded catalog may not reflect yet
	// xidsIncomplete is set if the transaction ID of some catalog change was not recorded. The
	// proxy then cannot check that the change is visible on the leader. On a follower, the replay
	// position still proves it.
	xidsIncomplete bool
	// refresh keeps the next periodic reload of the catalog from being skipped. It is set after DDL
	// on temporary tables, because the same transaction may have added an object to an extension,
	// which writes only pg_depend and names no object in the commit record. It is also set after a
	// load from the leader that may have missed a change.
	refresh bool
}

// maxXIDs is the maximum number of catalog-changing transactions that are remembered until the next
// catalog load.
const maxXIDs = 1024

func (s *walCatalogChanges) add(at lsn.Position, xid uint32) {
	s.last = at
	if xid == 0 || len(s.xids) == maxXIDs {
		s.xidsIncomplete = true
	} else {
		s.xids = append(s.xids, xid)
	}
}

// beginLoad returns what a catalog load that starts now must include: the WAL position of the last
// catalog change, and the IDs of the transactions that changed the catalog.
func (s *walCatalogChanges) beginLoad() (after lsn.Position, xids []uint32) { return s.last, s.xids }

// endLoad records that a catalog load has finished. It forgets the oldest count catalog-changing
// transactions, whose changes the load included.
func (s *walCatalogChanges) endLoad(count int, fromLeader bool) {
	s.xids = s.xids[count:]
	s.refresh = s.refresh || s.xidsIncomplete && fromLeader
	s.xidsIncomplete = s.xidsIncomplete && len(s.xids) > 0
}

// reloadCatalogIfDue performs the periodic reload of the catalog. It usually skips the reload while the WAL
// stream is active, because the stream reports catalog changes as they happen.
func (d *Database) reloadCatalogIfDue() {
	d.mu.Lock()
	defer d.mu.Unlock()
	if !d.freshness.IsStreamActive() || d.mu.streamed.refresh || time.Since(d.mu.loadedAt) >= streamingRefreshInterval {
		d.mu.streamed.refresh = false
		d.startFullLoadLocked()
	}
}

var errNotVisible = errors.New("the last catalog change is not yet visible on the leader")

// awaitTransactionsEnded waits briefly until the given transactions have ended on the leader. The stream
// shows a commit as soon as it is flushed, but snapshots on the leader show it only after the
// synchronous standbys have confirmed it. A transaction holds the lock on its own ID until then.
func awaitTransactionsEnded(ctx context.Context, query queryFunc, xids []uint32) error {
	if len(xids) == 0 {
		return nil
	}
	list := make([]string, len(xids))
	for i, xid := range xids {
		list[i] = strconv.FormatUint(uint64(xid), 10)
	}
	sql := "SELECT 1 FROM pg_catalog.pg_locks WHERE granted AND transactionid OPERATOR(pg_catalog.=) ANY ('{" + strings.Join(list, ",") + "}'::pg_catalog.xid[])"
	for pause := time.Millisecond; pause < catchUpTimeout; pause *= 2 {
		if running, err := query(sql); err != nil || len(running) == 0 {
			return err
		}
		sleep(ctx, pause)
	}
	return errNotVisible
}

// sleep waits for a duration, or until ctx ends.
func sleep(ctx context.Context, d time.Duration) {
	select {
	case <-ctx.Done():
	case <-time.After(d):
	}
}
