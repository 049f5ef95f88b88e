package session_test

import (
	"testing"

	"github.com/jackc/pgx/v5"

	"github.com/lsnproxy/lsnproxy/pgcluster"
	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
)

// TestClientCannotPoseAsProxy checks that the application_name of a client does not make the proxy
// think that there is another proxy. The same name on a direct connection does.
func TestClientCannotPoseAsProxy(t *testing.T) {
	t.Parallel()
	c := pgtest.Start(t, pgcluster.Options{})
	p := startProxy(t, c, nil)
	mustExec(t, p.connect(t, "application_name=lsnproxy-watch"), "BEGIN", "SELECT pg_current_xact_id()")
	mustExec(t, p.connect(t, ""), "BEGIN", "SELECT pg_current_xact_id(), set_config('application_name', 'lsnproxy-watch', true)")
	direct, err := pgx.Connect(pgtest.Soon(t), c.Leader().URL("postgres")+"&application_name=lsnproxy-watch")
	pgtest.Must(t, err)
	defer direct.Close(t.Context())
	var named int
	pgtest.Must(t, direct.QueryRow(t.Context(), "SELECT count(*) FROM pg_stat_activity WHERE application_name = 'lsnproxy-watch'").Scan(&named))
	eventually(t, "a connection is counted", func() bool { return p.board.View().Proxies > 0 })
	if got := p.board.View().Proxies; got != 1 || named != 4 {
		t.Errorf("%d of %d connections with the monitor's name count as other proxies, want 1 of 4", got, named)
	}
}
