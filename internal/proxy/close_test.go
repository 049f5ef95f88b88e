package proxy

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"github.com/lsnproxy/lsnproxy/election"
	"github.com/lsnproxy/lsnproxy/internal/ports"
	"github.com/lsnproxy/lsnproxy/pgcluster"
	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
)

// A stopping coordinator runs no failover, so the other proxies must be able to elect another one.
func TestProxyLeavesTheClusterBeforeItWaitsForANotificationHook(t *testing.T) {
	t.Parallel()
	running := filepath.Join(t.TempDir(), "running")
	k := &controlCluster{
		servers: pgtest.Start(t, pgcluster.Options{Followers: 1}), join: ports.NextAddress(),
		more: fmt.Sprintf(`failover: {mode: promote, hooks: {timeout: 10m, rejoin: [sh, -c, 'touch "$0"; while [ -e "$0" ]; do sleep 0.05; done', %q]}}`, running),
	}
	k.p1, k.p2 = k.startProxy(t, "p1", k.join), k.startProxy(t, "p2", ports.NextAddress())
	defer os.Remove(running)
	isMember := func() bool {
		return slices.ContainsFunc(k.p2.election.State().Members, func(m election.Member) bool { return m.ID == "p1" && m.Health == election.Alive })
	}
	pgtest.Eventually(t, "p2 knows the coordinator", isMember)
	pgtest.Eventually(t, "a switchover succeeds", func() bool { return k.p1.switchover(false)(t.Context(), k.servers.Nodes()[1].Addr()) == nil })
	pgtest.Eventually(t, "the hook runs", func() bool { _, err := os.Stat(running); return err == nil })

	closed := make(chan struct{})
	go func() { k.p1.Close(0); close(closed) }()
	pgtest.Eventually(t, "the coordinator has left", func() bool { return !isMember() })
	select {
	case <-closed:
		t.Error("the proxy has not waited for its hook")
	default:
	}
	pgtest.Must(t, os.Remove(running))
	<-closed
}
