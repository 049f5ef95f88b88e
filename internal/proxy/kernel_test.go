package proxy

import (
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/lsnproxy/lsnproxy/internal/config"
	"github.com/lsnproxy/lsnproxy/pgcluster"
	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
)

// TestReleasedKernelValues checks that a proxy serves clients with every released value of
// engine.kernel, and warns only of io_uring.
func TestReleasedKernelValues(t *testing.T) {
	leader := pgtest.Start(t, pgcluster.Options{}).Leader()
	for kernel, warnings := range map[string]int{"auto": 0, "epoll": 0, "io_uring": 1} {
		t.Run(kernel, func(t *testing.T) {
			log, err := os.Create(filepath.Join(t.TempDir(), "log"))
			pgtest.Must(t, err)
			defer log.Close()
			c := mustLoad(t, config.Source{
				Nodes:     []string{leader.Addr()},
				Overrides: []string{"listen=127.0.0.1:0", "http=127.0.0.1:0", "engine.loops=2", "engine.kernel=" + kernel},
			})
			p, err := startProxy(c, slog.New(slog.NewTextHandler(log, nil)))
			pgtest.Must(t, err)
			defer p.Close(0)
			expectText(t, connectAs(t, p.clientListener.Addr(), "postgres", "postgres"), "select 'served'", "served")
			text, err := os.ReadFile(log.Name())
			pgtest.Must(t, err)
			if got := strings.Count(string(text), "io_uring is no longer supported; using epoll"); got != warnings {
				t.Errorf("%d warnings, want %d:\n%s", got, warnings, text)
			}
		})
	}
}
