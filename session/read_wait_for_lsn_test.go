package session_test

import (
	"fmt"
	"strconv"
	"strings"
	"testing"

	"github.com/lsnproxy/lsnproxy/topology"
)

// TestWaitForLSN checks that a single waiting read uses WAIT FOR LSN instead of samples on
// PostgreSQL 19 and later, and samples on older versions.
func TestWaitForLSN(t *testing.T) {
	t.Parallel()
	p := startProxy(t, sharedCluster(t), useLevelSession)
	p.awaitFollowers(t, 2)
	createTable(t, "awaited")
	conn := p.connectWithVars(t, "")
	awaitFollower(t, conn, "select * from awaited")
	major, _, _ := strings.Cut(conn.PgConn().ParameterStatus("server_version"), ".")
	version, err := strconv.Atoi(major)
	if err != nil {
		t.Fatal(err)
	}
	samples := func() (n uint64) {
		for _, node := range p.watch.Stat().Nodes {
			if node.Role == topology.RoleFollower {
				n += node.Samples
			}
		}
		return n
	}
	before, waits := samples(), p.server.Stat().Waits
	for i := 1; i <= 200; i++ {
		mustExec(t, conn, fmt.Sprintf("insert into awaited values (%d)", i))
		if got := queryInt(t, conn, "select count(*) from awaited"); got != i {
			t.Fatalf("%d rows of %d; served by %s", got, i, servingNodeAddr(t, conn))
		}
	}
	taken, waited := samples()-before, p.server.Stat().Waits-waits
	switch {
	case waited < 20:
		t.Errorf("only %d reads had to wait", waited)
	case (taken < waited) != (version >= 19):
		t.Errorf("PostgreSQL %d: %d samples for %d reads that waited", version, taken, waited)
	}
}
