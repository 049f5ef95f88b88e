package pool

import (
	"os"
	"strings"
	"testing"

	"github.com/lsnproxy/lsnproxy/backend"
	"github.com/lsnproxy/lsnproxy/internal/auth"
	"github.com/lsnproxy/lsnproxy/pgcluster"
	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
	"github.com/lsnproxy/lsnproxy/reactor"
)

// TestMissingSCRAMKey checks that dialing pauses after a login fails for missing SCRAM keys, and
// resumes as soon as the role's secret is updated.
func TestMissingSCRAMKey(t *testing.T) {
	c := pgtest.Start(t, pgcluster.Options{HBA: []string{pgcluster.DemandSCRAM}, Settings: map[string]string{"log_connections": "on"}})
	r := startPool(t, 1, Options{Limits: Limits{Size: 2}})
	g := r.groupAt(c.Leader().Addr())
	secret := auth.NewSecret("postgres")
	secret.LearnKeys(auth.Keys{Salt: []byte("of an older password"), Iterations: 4096, Client: make([]byte, 32), Server: make([]byte, 32)})
	q := newRequest("keyless")
	q.Login.Secret = secret
	received := func() int {
		text, err := os.ReadFile(c.Leader().LogFile())
		must(t, err)
		return strings.Count(string(text), "connection received")
	}
	r.runTask(0, func(task *reactor.Task) {
		before := received()
		for range 5 {
			if _, err := g.Acquire(task, q); !backend.Keyless(err) || backend.Unavailable(err) || backend.ErrorOf(err).Code != "28P01" {
				t.Errorf("without a key: %v", err)
			}
		}
		if got := received() - before; got < 1 || got > 4 {
			t.Errorf("the server was asked %d times for 5 who wanted a connection", got)
		}
		secret.LearnPassword(pgcluster.Password)
		if conn := mustAcquire(t, task, g, q); conn != nil {
			g.Destroy(conn)
		}
	})
}
