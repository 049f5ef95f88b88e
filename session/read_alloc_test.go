//go:build !race

package session_test

import (
	"bytes"
	"math"
	"runtime"
	"testing"
	"time"

	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
	"github.com/lsnproxy/lsnproxy/wire"
)

// TestSteadyReadsAllocateNothing checks that repeated reads do not allocate in any protocol, even
// when they wait for a connection. The race detector allocates, so the test is not built with it.
func TestSteadyReadsAllocateNothing(t *testing.T) {
	p := startProxy(t, sharedCluster(t), withOneConnection)
	p.awaitFollowers(t, 2)
	p.awaitCatalog(t)
	const sql, rounds = "select relname from pg_class where oid = 1259", 500
	clients := make([]*rawClient, 8)
	for i := range clients {
		clients[i] = p.dialRaw(t, nil)
		clients[i].exchange(messageTurn(parse("s", sql), sync))
	}
	answer, ready := make([]byte, 1024), wire.AppendReadyForQuery(nil, wire.Idle)
	play := func(said []byte) {
		for range rounds {
			for _, c := range clients {
				_, _ = c.conn.Write(said) // on error, the Read below fails
			}
			for _, c := range clients {
				for got := 0; !bytes.HasSuffix(answer[:got], ready); {
					n, err := c.conn.Read(answer[got:])
					if got += n; err != nil {
						t.Fatal(err)
					}
				}
			}
		}
	}
	var before, after runtime.MemStats
	idlePerSecond := math.Inf(1) // health checks allocate, however fast the reads are
	for range 3 {                // a catalog load during one sample would hide a regression
		runtime.ReadMemStats(&before)
		time.Sleep(time.Second)
		runtime.ReadMemStats(&after)
		idlePerSecond = min(idlePerSecond, float64(after.Mallocs-before.Mallocs))
	}
	for protocol, turn := range map[string]turn{
		"simple":   query(sql),
		"extended": messageTurn(parse("", sql), bind("", ""), describeMsg('P', ""), execute("", 0), sync),
		"prepared": messageTurn(bind("", "s"), describeMsg('P', ""), execute("", 0), sync),
	} {
		for _, c := range clients {
			pgtest.Must(t, c.conn.SetDeadline(time.Now().Add(3*time.Minute)))
		}
		// While a health check is late, the proxy cannot prove that it is the only one, and reads wait for
		// the leader, which allocates. That only adds to the count, so the lowest count is the steady one.
		lowest := math.Inf(1)
		for try := 0; try < 10 && lowest > 0.3; try++ {
			begun := time.Now()
			runtime.ReadMemStats(&before)
			play(turn.bytes())
			runtime.ReadMemStats(&after)
			lowest = min(lowest, (float64(after.Mallocs-before.Mallocs)-idlePerSecond*time.Since(begun).Seconds())/float64(rounds*len(clients)))
		}
		if lowest > 0.3 {
			t.Errorf("%s: %.2f allocations a read", protocol, lowest)
		}
	}
}
