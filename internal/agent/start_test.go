package agent

import (
	"fmt"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/lsnproxy/lsnproxy/failover"
	"github.com/lsnproxy/lsnproxy/internal/agentproto"
	rejoiner "github.com/lsnproxy/lsnproxy/internal/rejoin"
	"github.com/lsnproxy/lsnproxy/lsn"
	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
)

// A former leader returns while its successor is down, so it cannot rejoin.
func TestStartDuringALaterFailover(t *testing.T) {
	pgtest.Long(t)
	t.Parallel()
	for _, lateCommit := range []bool{false, true} {
		t.Run(fmt.Sprint("lateCommit=", lateCommit), func(t *testing.T) {
			s := startSite(t, failover.Promote)
			a := s.startAgent(0, 0)
			s.awaitGuard(0)
			a.stop()
			s.nodes[0].Network().Blackhole()
			commit := func() { eventually(t, "the old leader accepts a write", func() bool { return s.succeeds(0, write) }) }
			commit()
			s.awaitLeader(1)
			eventually(t, "the change is recorded", func() bool { return len(s.election.State().Failovers) > 0 })
			if lateCommit {
				time.Sleep(time.Until(s.election.State().Failovers[0].PromotedAt.Add(2 * testTimeout)))
				commit()
			}
			must(t, s.nodes[0].Kill())
			must(t, s.nodes[1].Kill())
			must(t, s.nodes[0].Network().Heal())
			eventually(t, "the next failover has begun", func() bool { return s.election.State().Decree.Leader == "" })

			s.startAgent(0, 0)
			if lateCommit {
				s.awaitConcern("copy its data directory")
				if readServerState(s.nodes[0].DataDir()).pid != 0 {
					t.Error("the server runs")
				}
				return
			}
			eventually(t, "the old leader is in recovery", func() bool { return s.succeeds(0, "SELECT 1 / pg_is_in_recovery()::int") })
			if kept, _ := filepath.Glob(s.nodes[0].DataDir() + ".diverged/*/00000001*"); len(kept) == 0 {
				t.Error("the diverged WAL was not kept")
			}
		})
	}
}

func TestFindMissedBranch(t *testing.T) {
	// The first two changes are from before a pg_upgrade.
	losses := []agentproto.Loss{{Timeline: 1, Branch: 100}, {Timeline: 2, Branch: 200}, {Timeline: 1, Branch: 300}}
	for _, c := range []struct {
		server, leader uint32
		want           lsn.LSN
	}{{1, 2, 300}, {2, 2, 0}, {1, 1, 0}, {1, 0, 0}, {3, 4, 0}} {
		s := state{server: serverState{timeline: c.server}, order: agentproto.Response{Timeline: c.leader, Losses: losses}}
		if got := s.findMissedBranch(); got != c.want {
			t.Errorf("%+v: %v", c, got)
		}
	}
}

// The archive has the timeline of a server that someone has promoted, and that lacks the follower's last commit.
func TestStartBesideAnUnrecordedTimeline(t *testing.T) {
	t.Parallel()
	for _, lacksCommit := range []bool{false, true} {
		t.Run(fmt.Sprint("lacksCommit=", lacksCommit), func(t *testing.T) {
			s := startSite(t, failover.Promote)
			n := s.nodes[1]
			a := s.startAgent(1, 1)
			eventually(t, "the agent has verified its server", func() bool { return s.runner.Status().Nodes[1].CanShutDown })
			a.stop()
			must(t, n.Set(t.Context(), "restore_command", "cp archived-%f %p"))
			conn, err := s.connectDirectly(t.Context(), 0)
			must(t, err)
			defer conn.Close(t.Context())
			var branch string
			must(t, conn.QueryRow(t.Context(), "SELECT pg_current_wal_insert_lsn()::text").Scan(&branch))
			eventually(t, "the leader accepts a write", func() bool { return s.succeeds(0, write) })
			eventually(t, "the follower has it", func() bool { return s.succeeds(1, "SELECT 1 / count(*) FROM t") })
			must(t, n.Kill())
			must(t, s.nodes[0].Kill())
			if !lacksCommit {
				branch = "1/0"
			}
			must(t, n.WriteFile("archived-00000002.history", []byte("1\t"+branch+"\tno recovery target specified\n")))
			eventually(t, "a failover has begun", func() bool { return s.election.State().Decree.Leader == "" })

			s.startAgent(1, 1)
			if lacksCommit {
				s.awaitConcern("copy its data directory")
			} else {
				eventually(t, "the follower runs", func() bool { return s.succeeds(1, "SELECT 1") })
			}
		})
	}
}

// psql returns the output of a statement, or its error.
func (s *site) psql(i int, database, sql string) string {
	url := "postgres://postgres@" + s.nodes[i].ServerAddr() + "/" + database + "?sslmode=disable"
	out, _ := s.nodes[i].Command(s.cluster.Program("psql"), "-XAtqc", sql, url).CombinedOutput()
	return strings.TrimSpace(string(out))
}

// A start would copy the template again, with any later rows that have been written to disk.
func TestServerThatCrashedAfterADatabaseWasCopiedIsRejoined(t *testing.T) {
	pgtest.Long(t)
	t.Parallel()
	for _, promoted := range []bool{false, true} {
		t.Run(fmt.Sprint("promoted=", promoted), func(t *testing.T) {
			s := startSite(t, failover.Promote)
			fileCopy := "CREATE DATABASE snapshot TEMPLATE shop"
			if s.psql(0, "postgres", "SHOW server_version_num") >= "15" {
				fileCopy += " STRATEGY FILE_COPY"
			}
			s.startAgent(1, 1)
			s.psql(0, "postgres", "CREATE DATABASE shop")
			s.psql(0, "shop", "CREATE TABLE items AS SELECT 1 AS n")
			s.psql(0, "postgres", fileCopy)
			s.psql(0, "postgres", "CREATE TABLE filler AS SELECT generate_series(1, 200000)") // so that the checkpoint after a promotion lasts
			s.psql(0, "shop", "INSERT INTO items VALUES (2)")
			hasRow := func() bool { return s.psql(1, "shop", "SELECT count(*) FROM items") == "2" }
			eventually(t, "the follower has the row", hasRow)
			if promoted {
				must(t, s.runner.Switchover(t.Context(), s.nodes[1].Addr()))
				s.awaitGuard(1)
			}
			must(t, s.nodes[1].Kill())
			if promoted {
				s.awaitConcern("a start could damage a database")
				return
			}
			eventually(t, "the follower runs", hasRow)
			if got := s.psql(1, "snapshot", "SELECT count(*) FROM items"); got != "1" || rejoiner.RejoinedAt(s.nodes[1].DataDir()).IsZero() {
				t.Errorf("the copy has %s rows, or the server was not rejoined", got)
			}
		})
	}
}
