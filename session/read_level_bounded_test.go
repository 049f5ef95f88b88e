package session_test

import (
	"fmt"
	"testing"
	"time"

	"github.com/lsnproxy/lsnproxy/pgcluster"
	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
)

// TestBoundedBySize checks that a staleness bound in bytes is measured at the read's arrival, not
// at the leader's last sample.
func TestBoundedBySize(t *testing.T) {
	t.Parallel()
	c := pgtest.Start(t, pgcluster.Options{Followers: 1})
	p := startProxy(t, c, nil)
	p.awaitFollowers(t, 1)
	behind := connectDirect(t, c.Leader()) // bypasses the proxy, which does not see these commits
	mustExec(t, behind, "create table sized(i int)", "insert into sized values (0)")
	wide, narrow := p.connectWithVars(t, "consistency=bounded staleness=1GB wait=4s"), p.connectWithVars(t, "consistency=bounded staleness=1B")
	awaitFollower(t, wide, "select i from sized")
	awaitFollower(t, narrow, "select i from sized")
	if err := c.Followers()[0].SetApplyDelay(t.Context(), time.Hour); err != nil {
		t.Fatal(err)
	}
	for i := 1; i <= 20; i++ {
		mustExec(t, behind, fmt.Sprintf("update sized set i = %d", i))
		if got := queryInt(t, narrow, "select i from sized"); got != i {
			t.Errorf("%d after %d was committed; served by %s", got, i, servingNodeAddr(t, narrow))
		}
		if got := queryInt(t, wide, "select i from sized"); got != 0 {
			t.Errorf("control: %d within 1GB; served by %s", got, servingNodeAddr(t, wide))
		}
	}
}
