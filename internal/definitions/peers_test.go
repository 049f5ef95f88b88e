package definitions

import (
	"context"
	"sync/atomic"
	"testing"
	"time"

	"github.com/lsnproxy/lsnproxy/internal/walstream"
	"github.com/lsnproxy/lsnproxy/route"
	"github.com/lsnproxy/lsnproxy/wire"
)

func newIdleKeeper(t testing.TB) *Keeper {
	ctx, cancel := context.WithCancel(t.Context())
	k := New(ctx, Options{Stream: walstream.New(walstream.Options{})})
	t.Cleanup(func() { cancel(); k.Wait() })
	return k
}

func TestDDLReachesOtherProxies(t *testing.T) {
	here, there := newIdleKeeper(t), newIdleKeeper(t)
	var lose atomic.Int32 // number of packets to drop
	here.StartDDLNotices(func(packet []byte) {
		if pid, _, _ := wire.CancelRequest(packet); pid != 0 {
			t.Errorf("an older proxy would take the notice for a cancel request for process %d", pid)
		}
		if lose.Add(-1) < 0 && !there.HandleDDLNotice(packet) {
			t.Error("a notice was not recognized")
		}
	})
	there.StartDDLNotices(func([]byte) { t.Error("a notice was passed on") })
	a, b := there.Database("a"), there.Database("b")
	expect := func(what string, do func(), wantA, wantB bool) {
		t.Helper()
		a.catalog.Store(new(route.Catalog))
		b.catalog.Store(new(route.Catalog))
		before := a.Generation()
		do()
		for end := time.Now().Add(10 * time.Second); a.Generation() == before || (a.Catalog() != nil) != wantA || (b.Catalog() != nil) != wantB; time.Sleep(time.Millisecond) {
			if time.Now().After(end) {
				t.Fatalf("%s: generation %d, was %d; catalogs valid: %v, %v", what, a.Generation(), before, a.Catalog() != nil, b.Catalog() != nil)
			}
		}
	}
	expect("Stale", func() { here.Database("a").Invalidate() }, false, true)
	expect("NoteChange", here.Database("a").RecordDDL, true, true)
	lose.Store(2)
	expect("lost notice", func() { here.Database("a").Invalidate() }, false, false)

	a.catalog.Store(new(route.Catalog))
	if time.Sleep(2 * repeatInterval); a.Catalog() == nil {
		t.Error("a repeated number invalidated the catalog")
	}
}

func FuzzReceive(f *testing.F) {
	f.Add(ddlNotice{1, 2, staleCatalog, "db"}.encode())
	f.Add(noticeMagic)
	k := newIdleKeeper(f)
	f.Fuzz(func(t *testing.T, packet []byte) {
		n, ok := decodeNotice(packet)
		if k.HandleDDLNotice(packet) != ok || ok && len(packet) <= maxNoticeLen && string(n.encode()) != string(packet) {
			t.Errorf("%q was decoded as %+v, %v", packet, n, ok)
		}
	})
}
