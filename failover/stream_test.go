package failover

import (
	"cmp"
	"encoding/json"
	"slices"
	"testing"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"github.com/lsnproxy/lsnproxy/internal/servers"
	"github.com/lsnproxy/lsnproxy/pgcluster"
	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
)

// With synchronous_standby_names = '*', any listed sender counts as a standby that may have confirmed commits.
func TestWALStreamIsNotListedAsStandby(t *testing.T) {
	t.Parallel()
	ctx, leader := pgtest.Soon(t), pgtest.Start(t, pgcluster.Options{}).Leader()
	for _, name := range []string{servers.StreamName, "pg_basebackup", "other"} {
		sender, err := servers.Open(ctx, leader.Addr(), &servers.Login{User: "postgres", Parameters: map[string]string{"replication": "true", "application_name": name}})
		pgtest.Must(t, err)
		defer sender.Close()
	}
	conn, err := pgx.Connect(ctx, leader.URL("postgres"))
	pgtest.Must(t, err)
	defer conn.Close(ctx)
	withSlot, err := pgconn.Connect(ctx, leader.URL("postgres")+"&replication=true&application_name=pg_basebackup")
	pgtest.Must(t, err)
	defer withSlot.Close(ctx)
	pgtest.Must(t, withSlot.Exec(ctx, "CREATE_REPLICATION_SLOT backup TEMPORARY PHYSICAL").Close())
	var text string
	pgtest.Must(t, conn.QueryRow(ctx, positionQuery).Scan(nil, nil, nil, nil, nil, nil, nil, nil, &text, nil, nil, nil, nil))
	var senders []Sender
	pgtest.Must(t, json.Unmarshal([]byte(text), &senders))
	slices.SortFunc(senders, func(a, b Sender) int { return cmp.Compare(a.Name, b.Name) })
	if len(senders) != 2 || senders[0].Name != "other" || senders[1].PID != int32(withSlot.PID()) {
		t.Errorf("senders: %s", text)
	}
}
