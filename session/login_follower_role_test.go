package session_test

import (
	"testing"
	"time"

	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
)

// TestRoleChangeOnLaggingFollower opens a connection on a follower that has not replayed an ALTER ROLE, and
// checks that no client gets that connection after the replay.
func TestRoleChangeOnLaggingFollower(t *testing.T) {
	t.Parallel()
	c, p := startWithSchema(t, 1, "create role limited; create role app login in role limited", nil)
	follower := c.Followers()[0]
	dial := func(level string) *rawClient {
		return p.dialRaw(t, map[string]string{"user": "app", "lsnproxy.consistency": level})
	}
	const read = "select current_user"
	before := dial("eventual")
	before.expectValueOnNode(true, read, "app")
	pgtest.Must(t, follower.SetApplyDelay(t.Context(), time.Hour))
	p.dialRaw(t, nil).mustRun("alter role app set role = limited")
	dial("eventual").expectValueOnNode(true, read, "app") // the control: the follower lacks the change
	before.expectValueOnNode(true, read, "app")
	pgtest.Must(t, follower.SetApplyDelay(t.Context(), 0))
	pgtest.Must(t, c.WaitStreaming(t.Context()))
	for _, level := range []string{"auto", "strong", "auto"} {
		dial(level).expectValueOnNode(true, read, "limited")
	}
}
