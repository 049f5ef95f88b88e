package rejoin

import (
	"bytes"
	"context"
	"fmt"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5"

	"github.com/lsnproxy/lsnproxy/pgcluster"
	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
)

// testServer is a follower set up as an administrator would: its name and addresses are in its
// configuration files, not on its command line.
type testServer struct {
	t      *testing.T
	leader *pgcluster.Node
	third  *pgcluster.Node // another follower, if there is one
	node   *pgcluster.Node // provides the data directory and the port
	bin    string
	log    bytes.Buffer // the log output of Rejoin
}

// newTestServer starts a cluster and turns its second node into a stopped testServer.
func newTestServer(t *testing.T, o pgcluster.Options) *testServer {
	t.Helper()
	o.Followers = max(o.Followers, 1)
	cluster := pgtest.Start(t, o)
	s := &testServer{t: t, leader: cluster.Nodes()[0], node: cluster.Nodes()[1], bin: filepath.Dir(cluster.Program("postgres"))}
	if o.Followers > 1 {
		s.third = cluster.Nodes()[2]
	}
	must(t, s.node.Stop(pgcluster.Fast))
	must(t, os.Remove(s.path("postmaster.opts")))
	_, port, err := net.SplitHostPort(s.node.ServerAddr())
	must(t, err)
	s.appendLines("postgresql.conf", "port = "+port, "listen_addresses = '127.0.0.1'", "unix_socket_directories = ''",
		"cluster_name = 'own'", "include_dir = 'conf.d'")
	s.chown(os.Mkdir(s.path("conf.d"), 0o700), "conf.d")
	must(t, s.node.WriteFile("conf.d/more.conf", []byte("archive_timeout = 4242\nprimary_slot_name = 'own'\n")))
	t.Cleanup(func() {
		if t.Failed() {
			t.Logf("%s", &s.log)
		}
	})
	t.Cleanup(func() { _ = s.stop("immediate") })
	return s
}

func (s *testServer) path(name string) string { return filepath.Join(s.node.DataDir(), name) }

// chown fails the test if err is not nil, and gives the named file to the server's user.
func (s *testServer) chown(err error, name string) {
	s.t.Helper()
	must(s.t, err)
	must(s.t, (&localServer{data: s.node.DataDir()}).chown(s.path(name)))
}

func (s *testServer) appendLines(file string, lines ...string) {
	s.t.Helper()
	text, err := os.ReadFile(s.path(file))
	must(s.t, err)
	must(s.t, s.node.WriteFile(file, []byte(string(text)+strings.Join(lines, "\n")+"\n")))
}

func (s *testServer) run(program string, args ...string) error {
	out, err := s.node.Command(filepath.Join(s.bin, program), args...).CombinedOutput()
	if err != nil {
		return fmt.Errorf("%s: %w: %s", program, err, out)
	}
	return nil
}

func (s *testServer) start(options ...string) {
	s.t.Helper()
	must(s.t, s.run("pg_ctl", append([]string{"start", "-w", "-D", s.node.DataDir(), "-l", s.node.DataDir() + ".log"}, options...)...))
}

func (s *testServer) stop(mode string) error {
	return s.run("pg_ctl", "stop", "-w", "-D", s.node.DataDir(), "-m", mode)
}

// newRejoin returns options like those that the rejoin command uses.
func (s *testServer) newRejoin() *Rejoin {
	return &Rejoin{
		Data: s.node.DataDir(), Source: s.leader.URL("postgres"), Bin: s.bin, Command: s.node.Command, NoSync: true,
		Log: slog.New(slog.NewTextHandler(&s.log, nil)),
	}
}

// diverge promotes the server and writes rows that no other server receives.
func (s *testServer) diverge() {
	s.t.Helper()
	must(s.t, s.run("pg_ctl", "promote", "-w", "-D", s.node.DataDir()))
	query(s.t, s.node, "CREATE TABLE alone AS SELECT generate_series(1, 1000) AS k")
}

// checkFollows checks that the server streams from the leader with its own name, port and settings.
func (s *testServer) checkFollows() {
	s.t.Helper()
	query(s.t, s.leader, "DROP TABLE IF EXISTS kept; CREATE TABLE kept (k int); INSERT INTO kept VALUES (1)")
	if got := query(s.t, s.leader, "SELECT string_agg(application_name || ' ' || state, ',') FROM pg_stat_replication"); got != "own streaming" {
		s.t.Errorf("the leader sends to %q", got)
	}
	eventually(s.t, "it has the leader's rows, and none of its own", func() bool {
		return tryQuery(s.node, "SELECT count(*) FROM kept") == "1" && strings.Contains(tryQuery(s.node, "SELECT count(*) FROM alone"), "does not exist")
	})
	if got := query(s.t, s.node, "SELECT current_setting('archive_timeout') || current_setting('cluster_name')"); got != "4242sown" {
		s.t.Errorf("its settings are %s", got)
	}
}

// query runs SQL on a server and returns the first value of the last result.
func query(t *testing.T, n *pgcluster.Node, sql string) string {
	t.Helper()
	got := tryQuery(n, sql)
	if text, ok := strings.CutPrefix(got, "error: "); ok {
		t.Fatalf("%s: %s", sql, text)
	}
	return got
}

func tryQuery(n *pgcluster.Node, sql string) string {
	ctx := context.Background()
	conn, err := pgx.Connect(ctx, n.URL("postgres"))
	if err != nil {
		return "error: " + err.Error()
	}
	defer conn.Close(ctx)
	results, err := conn.PgConn().Exec(ctx, sql).ReadAll()
	if err != nil {
		return "error: " + err.Error()
	}
	if last := results[len(results)-1]; len(last.Rows) > 0 {
		return string(last.Rows[0][0])
	}
	return ""
}

// Rejoin finds the configuration of a manually started server, inside or outside the data
// directory. The server keeps its name, address and settings through a rewind and through a base
// backup.
func TestRejoinKeepsLocalConfiguration(t *testing.T) {
	pgtest.Long(t)
	s := newTestServer(t, pgcluster.Options{})
	s.start()
	// Make the server a synchronous standby, so that commits hang unless it keeps its name.
	must(t, s.leader.Set(soon(t), "synchronous_standby_names", "own"))
	for _, c := range []struct {
		name string
		do   func(*Rejoin)
		want string
	}{
		{"rewound", func(*Rejoin) {}, `msg="rewound the server"`},
		{"killed", func(*Rejoin) { must(t, s.stop("immediate")) }, `msg="rewound the server"`},
		{"copied", func(*Rejoin) { must(t, s.stop("fast")); must(t, os.RemoveAll(s.path("pg_wal"))) }, `msg="copied a base backup`},
		{"configured elsewhere, running", func(*Rejoin) {
			must(t, s.stop("fast"))
			s.moveConfiguration()
			must(t, s.run("pg_ctl", "start", "-w", "-D", s.path("../etc"), "-l", s.node.DataDir()+".log"))
		}, `msg="rewound the server"`},
		{"configured elsewhere, copied", func(r *Rejoin) {
			must(t, s.stop("fast"))
			must(t, os.RemoveAll(s.path("pg_wal")))
			must(t, os.Remove(s.path("postmaster.opts")))
			r.Config = s.path("../etc/postgresql.conf")
		}, `msg="copied a base backup`},
	} {
		ok := t.Run(c.name, func(t *testing.T) {
			s.t = t
			s.log.Reset()
			s.diverge()
			r := s.newRejoin()
			c.do(r)
			must(t, r.Follow(soon(t), ""))
			s.checkFollows()
			if !strings.Contains(s.log.String(), c.want) {
				t.Errorf("want %s in:\n%s", c.want, &s.log)
			}
		})
		if !ok {
			return
		}
	}
}

// moveConfiguration moves the configuration files out of the data directory, as on Debian.
func (s *testServer) moveConfiguration() {
	s.t.Helper()
	must(s.t, os.Mkdir(s.path("../etc"), 0o700))
	s.chown(nil, "../etc")
	for _, name := range []string{"postgresql.conf", "pg_hba.conf", "pg_ident.conf", "lsnproxy.conf", "conf.d"} {
		must(s.t, os.Rename(s.path(name), s.path("../etc/"+name)))
	}
	s.appendLines("../etc/postgresql.conf", "data_directory = '"+s.node.DataDir()+"'")
}

// An idle leader may not have started the segment after the divergence point. Rejoin must not
// mistake that segment for a removed one.
func TestRejoinIdleLeader(t *testing.T) {
	pgtest.Long(t)
	s := newTestServer(t, pgcluster.Options{Settings: map[string]string{"wal_recycle": "off"}})
	query(t, s.leader, "SELECT pg_create_physical_replication_slot('own')")
	s.start()
	end := query(t, s.leader, "SELECT pg_switch_wal(); SELECT pg_current_wal_flush_lsn()")
	eventually(t, "it has received all", func() bool { return tryQuery(s.node, "SELECT pg_last_wal_replay_lsn() >= '"+end+"'") == "t" })
	s.diverge()
	must(t, s.newRejoin().Follow(soon(t), ""))
	s.checkFollows()
	if !strings.Contains(s.log.String(), `msg="rewound the server"`) {
		t.Errorf("it was copied:\n%s", &s.log)
	}
}
