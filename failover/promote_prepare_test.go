package failover

import (
	"io"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"github.com/lsnproxy/lsnproxy/internal/pgops"
	"github.com/lsnproxy/lsnproxy/pgcluster"
	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
)

func TestReadOnlyServerIsNotPublishedAfterAFailedConnection(t *testing.T) {
	_, noLogin := pgx.Connect(t.Context(), "host="+t.TempDir())
	for cause, waits := range map[error]bool{
		noLogin: true, io.ErrUnexpectedEOF: true, &pgconn.PgError{SeverityUnlocalized: "FATAL", Code: "57P01"}: true,
		&pgconn.PgError{SeverityUnlocalized: "ERROR", Code: "42501"}: false,
	} {
		in := newAgentInput()
		in.setChange(Switchover, Fence, "")
		n := &in.Nodes[0]
		n.Fenced, n.Refused = true, map[Do]string{PrepareLeader: describeFailedAction(cause)}
		for _, s := range []Step{in.restoreOldLeader("aborted"), in.publishLeader(n)} {
			if (s.Do != Decide) != waits || strings.Contains(in.adviseOnBlockedStep(s), "log in on n1") != waits {
				t.Errorf("after %v: %+v", cause, s)
			}
		}
	}
}

func TestRefusedStandbyNamesLeaveOnlyASynchronousLeaderReadOnly(t *testing.T) {
	t.Parallel()
	conn, err := pgx.Connect(pgtest.Soon(t), pgtest.Start(t, pgcluster.Options{}).Leader().URL("postgres"))
	pgtest.Must(t, err)
	defer pgops.CloseConn(conn)
	for _, synchronous := range []bool{true, false} {
		pgtest.Must(t, setReadOnly(pgtest.Soon(t), conn, false))
		refusal := prepareLeaderForWrites(pgtest.Soon(t), conn, "(invalid", synchronous)
		if readOnly := conn.PgConn().ParameterStatus("default_transaction_read_only"); refusal == nil || (readOnly == "on") != synchronous {
			t.Errorf("synchronous = %t: read-only is %s after %v", synchronous, readOnly, refusal)
		}
	}
}
