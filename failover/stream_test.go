package failover

import (
	"encoding/json"
	"testing"

	"github.com/jackc/pgx/v5"

	"github.com/lsnproxy/lsnproxy/internal/servers"
	"github.com/lsnproxy/lsnproxy/pgcluster"
	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
)

// With synchronous_standby_names = '*', any listed sender counts as a standby that may have confirmed commits.
func TestWALStreamIsNotListedAsStandby(t *testing.T) {
	t.Parallel()
	ctx, leader := pgtest.Soon(t), pgtest.Start(t, pgcluster.Options{}).Leader()
	for _, name := range []string{servers.StreamName, "other"} {
		sender, err := servers.Open(ctx, leader.Addr(), &servers.Login{User: "postgres", Parameters: map[string]string{"replication": "true", "application_name": name}})
		pgtest.Must(t, err)
		defer sender.Close()
	}
	conn, err := pgx.Connect(ctx, leader.URL("postgres"))
	pgtest.Must(t, err)
	defer conn.Close(ctx)
	var text string
	pgtest.Must(t, conn.QueryRow(ctx, positionQuery).Scan(nil, nil, nil, nil, nil, nil, nil, &text, nil, nil, nil, nil))
	var senders []Sender
	pgtest.Must(t, json.Unmarshal([]byte(text), &senders))
	if len(senders) != 1 || senders[0].Name != "other" {
		t.Errorf("senders: %s", text)
	}
}
