package definitions

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/lsnproxy/lsnproxy/internal/walstream"
	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
	"github.com/lsnproxy/lsnproxy/route"
)

// Slow databases get one slot between them, and the others get the rest.
func TestLoadLimiter(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l, started := newLoadLimiter(maxCatalogLoads), make(chan func(), 1000)
		start := func(count int, last time.Duration, want int) {
			for range count {
				go func() {
					if release, err := l.acquire(t.Context(), last); err == nil {
						started <- release
					}
				}()
			}
			if synctest.Wait(); len(started) != want {
				t.Errorf("%d loads run, want %d", len(started), want)
			}
		}
		start(300, loadTimeout, 1)
		start(300, time.Millisecond, maxCatalogLoads)
		for range 600 {
			(<-started)()
		}
	})
}

func TestManyDatabases(t *testing.T) {
	pgtest.Long(t)
	h := newHarness(t)
	t.Run("idle", func(t *testing.T) { testIdleDatabase(h.in(t)) })
	t.Run("limit", func(t *testing.T) { testLoadsWaitForSlot(h.in(t)) })
}

// An idle database is not loaded, and its old catalog is not used after a change.
func testIdleDatabase(h *harness) {
	for i, change := range []string{"CREATE SEQUENCE s0", "CREATE DATABASE other\nCREATE SEQUENCE s1"} {
		for range idleTicks {
			h.db.countUnusedTick()
		}
		before := h.db.LastLoad().Load
		h.exec(change)
		h.flushAndDecode()
		pgtest.Eventually(h, "no load runs", func() bool {
			h.db.mu.Lock()
			defer h.db.mu.Unlock()
			return !h.db.mu.loading && !h.db.mu.mapper.running
		})
		if h.db.LastLoad().Load != before || h.db.catalog.Load() != nil {
			h.Errorf("after %q the idle database was loaded, or has kept its catalog", change)
		}
		h.db.Catalog() // as a request does
		h.awaitLoaded(h.db)
		h.expectReason(h.db, fmt.Sprint("SELECT * FROM s", i), route.ReasonRelation)
	}
}

// No load connects while all slots are taken.
func testLoadsWaitForSlot(h *harness) {
	var releases []func()
	for range maxCatalogLoads {
		release, err := h.keeper.catalogLoads.acquire(pgtest.Soon(h), 0)
		pgtest.Must(h, err)
		releases = append(releases, release)
	}
	h.exec("CREATE TABLE t ()")
	h.flushAndDecode()
	pgtest.Eventually(h, "the map, which has its own limit, is loaded", func() bool {
		_, needed := h.db.Freshness().NextMapLoad()
		return !needed
	})
	for range 20 { // much longer than a load takes
		h.exec("SELECT pg_sleep(0.03)")
		if h.db.Catalog() != nil {
			h.Fatal("the catalog was loaded without a slot")
		}
	}
	for _, release := range releases {
		release()
	}
	h.awaitLoaded(h.db)
}

func TestCachesHaveByteLimits(t *testing.T) {
	for i := range maxCachedCatalogs {
		cacheCatalog(cachedCatalog{digest: digest{1, byte(i)}, catalog: new(route.Catalog), bytes: maxCachedCatalogBytes / 2})
	}
	cacheCatalog(cachedCatalog{digest: digest{2}, catalog: new(route.Catalog), bytes: maxCachedCatalogBytes + 1})
	if findCachedCatalog(digest{1, maxCachedCatalogs - 2}) == nil || findCachedCatalog(digest{1, maxCachedCatalogs - 3}) != nil || findCachedCatalog(digest{2}) != nil {
		t.Error("the cache does not hold exactly the newest catalogs that fit")
	}

	ctx, cancel := context.WithCancel(t.Context())
	k := New(ctx, Options{Stream: walstream.New(walstream.Options{})})
	t.Cleanup(func() { cancel(); k.Wait() })
	d := k.Database("db")
	d.LoadRelations(&route.Class{Unseen: strings.Repeat("x", 1000)})
	if len(d.mu.requested) != 0 {
		t.Error("a name that no relation can have is remembered")
	}
	for i := range 2 * maxRequestedNames {
		d.LoadRelations(&route.Class{Unseen: fmt.Sprint("t", i)})
	}
	if len(d.mu.requested) != maxRequestedNames {
		t.Errorf("%d names are remembered", len(d.mu.requested))
	}
}

func TestLargeLoadGivesUpQuickTurn(t *testing.T) {
	half := func(string) ([][]string, error) { return [][]string{{strings.Repeat("x", largeLoad/2+1)}}, nil }
	for _, slow := range []bool{false, true} {
		size := loadSize{admittedAsSlow: slow}
		query := size.counting(half)
		if _, err := query(""); err != nil || size.duration(1) != 1 {
			t.Errorf("a small load: %v, %v", err, size.duration(1))
		}
		if _, err := query(""); errors.Is(err, errNotQuick) == slow || size.duration(1) != slowLoad {
			t.Errorf("a large load, admitted as slow %t: %v, %v", slow, err, size.duration(1))
		}
	}
}
