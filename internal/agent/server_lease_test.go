package agent

import (
	"errors"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/lsnproxy/lsnproxy/internal/agentproto"
	"github.com/lsnproxy/lsnproxy/internal/pgops"
	"github.com/lsnproxy/lsnproxy/pgcluster"
	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
)

func TestLeaseOnAFollowerCountsOnlyForItsHolder(t *testing.T) {
	t.Parallel()
	server := pgtest.Start(t, pgcluster.Options{}).Nodes()[0]
	connect := func() *pgx.Conn {
		info, err := pgops.ParseConninfo(server.URL("postgres"))
		must(t, err)
		conn, err := pgops.Connect(pgtest.Soon(t), info, agentproto.ApplicationName, "")
		must(t, err)
		t.Cleanup(func() { pgops.CloseConn(conn) })
		return conn
	}
	coordinator := connect()
	var holder int64
	must(t, coordinator.QueryRow(pgtest.Soon(t), agentproto.LeaseHolderQuery).Scan(&holder))
	const length = 90 * time.Second
	ago := func(d time.Duration) int64 { return time.Now().Add(-d).UnixMicro() }
	p := prover{&agent{Options: Options{Node: "own"}}, agentproto.LeaseReaderName, map[string]*pgx.Conn{"own": connect(), "follower": connect()}}
	for _, c := range []struct {
		name, lease string
		want        bool
	}{
		{"another server's", agentproto.FormatFollowerLease(holder+1, ago(0), length), false},
		{"the follower's own", agentproto.FormatServerLease(ago(0), length), false},
		{"expired", agentproto.FormatFollowerLease(holder, ago(length), length), false},
		{"from the future", agentproto.FormatFollowerLease(holder, ago(-time.Hour), length), false},
		{"valid", agentproto.FormatFollowerLease(holder, ago(0), length), true},
	} {
		_, err := coordinator.Exec(pgtest.Soon(t), "SET application_name = '"+c.lease+"'")
		must(t, err)
		if _, got := p.readFollowerLease(pgtest.Soon(t), "follower"); (got == length) != c.want {
			t.Errorf("%s: a lease of %v", c.name, got)
		}
	}
	if err := coordinator.QueryRow(pgtest.Soon(t), agentproto.ServerLeaseQuery).Scan(nil, nil); !errors.Is(err, pgx.ErrNoRows) {
		t.Errorf("the follower's own agent finds the lease: %v", err)
	}
}

func TestProofsResumeBeforeALeaseOnAFollowerEnds(t *testing.T) {
	now := time.Now()
	s := state{timeout: defaultTimeout}
	s.recordFollowerLease(now, time.Hour)
	if !s.noProofUntil.After(now) || s.leaseUntil.Sub(s.noProofUntil) < agentproto.ProofLease(s.timeout)/2 {
		t.Errorf("proofs resume after %v of %v", s.noProofUntil.Sub(now), s.leaseUntil.Sub(now))
	}
	s = state{timeout: defaultTimeout, revokedAt: now}
	if s.recordFollowerLease(now, time.Hour); s.hasLease(now) || !s.noProofUntil.IsZero() {
		t.Error("a lease from before an order to fence counts")
	}
}
