package session_test

import (
	"strings"
	"testing"

	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
)

// TestCatalogWithUnprintableView checks that a view which the server cannot print keeps no other read on the leader.
func TestCatalogWithUnprintableView(t *testing.T) {
	pgtest.Long(t)
	t.Parallel()
	c, p := startWithSchema(t, 1, "create table item (); create view deep as select true"+strings.Repeat(" is null", 8000), nil)
	if code := errorCode(t, connectDirect(t, c.Leader()), "select pg_get_viewdef('deep')"); code != "54001" {
		t.Fatalf("the server printed the view: %q", code)
	}
	awaitFollower(t, p.connect(t, ""), "table item")
}
