package agent

import (
	"cmp"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/lsnproxy/lsnproxy/internal/pgops"
	"github.com/lsnproxy/lsnproxy/pgcluster"
	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
)

func TestServerThatWouldNotStartIsNotStopped(t *testing.T) {
	pgtest.Long(t)
	t.Parallel()
	cluster := pgtest.Start(t, pgcluster.Options{})
	n := cluster.Leader()
	hba, err := os.ReadFile(filepath.Join(n.DataDir(), "pg_hba.conf"))
	must(t, err)
	conn, err := pgx.Connect(t.Context(), n.URL("postgres"))
	must(t, err)
	_, err = conn.Exec(t.Context(), "CREATE ROLE plain LOGIN; CREATE ROLE granted LOGIN; GRANT EXECUTE ON FUNCTION pg_hba_file_rules() TO granted")
	pgops.CloseConn(conn)
	must(t, err)
	valid := string(hba) + "\nhostssl all nobody 127.0.0.9/32 reject\n"

	for _, c := range []struct{ bin, command, hba, user, want string }{
		{bin: "/nonexistent", want: "/nonexistent"},
		{command: "/nonexistent", want: "agent.start_command"},
		{hba: valid + "host all all 127.0.0.9 md5\n", want: "an error in line"},
		{hba: "# nothing\n", want: "no entries"},
		{command: "true"},
		{user: "plain"},
	} {
		must(t, n.WriteFile("pg_hba.conf", []byte(cmp.Or(c.hba, valid))))
		a, err := newAgent(Options{
			Node: n.Addr(), Data: n.DataDir(), Bin: cmp.Or(c.bin, filepath.Dir(cluster.Program("postgres"))),
			Connection: "user=" + cmp.Or(c.user, "granted"), StartCommand: strings.Fields(c.command), Command: n.Command,
		})
		must(t, err)
		r := repairer{agent: a}
		r.situation.server, r.situation.timeout = readServerState(a.Data), time.Minute
		a.observeServer()
		for _, err := range []error{a.testSelf(t.Context(), &r.situation.state), r.carryOut(t.Context(), stopForBacklog, "")} {
			if (err == nil) != (c.want == "") || err != nil && !strings.Contains(err.Error(), c.want) {
				t.Errorf("%+v: %v", c, err)
			}
		}
		if runs := readServerState(a.Data).pid != 0; runs != (c.want != "") {
			t.Fatalf("%+v: the server runs: %v", c, runs)
		} else if !runs {
			eventually(t, "the server starts again", func() bool { return n.Start(t.Context()) == nil }) // once its exit is noticed
		}
	}
}

func TestRepairRecordsTheVariablesOfAPostmasterThatItHasNotVerified(t *testing.T) {
	for _, singleUser := range []bool{false, true} {
		r := (&agent{Options: Options{Data: t.TempDir(), Log: slog.New(slog.DiscardHandler)}}).newRepairer()
		r.situation.server = serverState{pid: os.Getpid(), singleUser: singleUser}
		must(t, r.carryOut(t.Context(), removeSignal, ""))
		if s, _ := r.snapshot(); (len(s.env.variables) == 0) != singleUser {
			t.Errorf("single-user mode: %v; %d variables", singleUser, len(s.env.variables))
		}
	}
}

func TestServerThatStartsAsProcessOneIsNotVerified(t *testing.T) {
	for pid, want := range map[int]bool{1: false, 2: true} {
		s := state{verified: true}
		if s.recordServerState(serverState{pid: pid}, time.Now(), time.Now()); s.verified != want || s.cannotFence == want {
			t.Errorf("process %d: verified is %v, and cannotFence is %v", pid, s.verified, s.cannotFence)
		}
	}
}
