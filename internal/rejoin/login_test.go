package rejoin

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/lsnproxy/lsnproxy/internal/pgops"
	"github.com/lsnproxy/lsnproxy/pgcluster"
	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
)

func TestPrimaryConninfoWorksWithTheServersVariables(t *testing.T) {
	pgtest.Long(t)
	s := newTestServer(t, pgcluster.Options{HBA: []string{"host all all all scram-sha-256", "host replication all all scram-sha-256"}})
	query(t, s.leader, "CREATE ROLE replicator LOGIN REPLICATION PASSWORD 'secret'")
	must(t, s.leader.WriteFile("pgpass", []byte("*:*:*:postgres:"+pgcluster.Password+"\n")))
	must(t, s.node.WriteFile("standby.pgpass", []byte("*:*:replication:replicator:secret\n")))
	source := mustValue(pgops.ParseConninfo(s.newRejoin().Source)).Without("password").String() + " passfile=" + filepath.Join(s.leader.DataDir(), "pgpass")
	for _, c := range []struct {
		existing, variable, user string
		hasPassword              bool
	}{
		{"user=replicator", "PGPASSWORD=secret", "replicator", false},
		{"user=replicator", "OTHER=1", "postgres", false},
		{"user=replicator", "PGPASSWORD=outdated", "postgres", true},
		{"user=replicator passfile=standby.pgpass", "OTHER=1", "replicator", false},
		{"user=replicator password=secret sslpassword=key", "OTHER=1", "replicator", true},
		{"", "PGPASSWORD=secret", "postgres", true},
	} {
		s.appendLines("postgresql.auto.conf", "primary_conninfo = '"+c.existing+"'")
		r := s.newRejoin()
		r.Source, r.Env = source, []string{c.variable}
		must(t, r.Run(soon(t)))
		written := mustValue(pgops.ParseConninfo(mustValue(mustValue(r.locateServer(soon(t))).readSetting(soon(t), "primary_conninfo"))))
		if written.Get("user") != c.user || (written.Get("password") != "") != c.hasPassword {
			t.Errorf("%+v: %s", c, written)
		}
	}
	if conf := mustValue(os.ReadFile(s.path("postgresql.auto.conf"))); strings.Contains(string(conf), "secret") {
		t.Errorf("the server's variable was stored: %s", conf)
	}
}

func TestProgramsDoNotTakeTheStandbysName(t *testing.T) {
	s := newTestServer(t, pgcluster.Options{})
	t.Setenv("PGAPPNAME", "standby")
	r := s.newRejoinInShell()
	info := mustValue(parseLeaderConninfo(r.Source))
	leader := &leaderConn{Rejoin: r, info: info, conn: mustValue(connect(soon(t), info, ""))}
	defer pgops.CloseConn(leader.conn)
	if name := mustValue(leader.runClientProgram(soon(t), "psql", "--dbname", "-XAtc", "SHOW application_name")); name != "psql\n" {
		t.Errorf("the leader sees %q", name)
	}
}

func TestPrimaryConninfoNamesTheLeadersPort(t *testing.T) {
	info := mustValue(parseLeaderConninfo(newTestServer(t, pgcluster.Options{}).newRejoin().Source))
	leader := &leaderConn{info: info.Without("port"), conn: mustValue(connect(soon(t), info, ""))}
	defer pgops.CloseConn(leader.conn)
	if kept, source := leader.listPrimaryConninfos("user=replicator port=1"); kept.Get("port") != info.Get("port") || source.Get("port") != info.Get("port") {
		t.Errorf("%s; %s", kept, source)
	}
	if kept, source := leader.listPrimaryConninfos("user=u password=two words application_name=db2"); kept != nil || source.Get("application_name") != "db2" {
		t.Errorf("an invalid value is kept, or loses the server's name: %s; %s", kept, source)
	}
}

func TestSourceURIWithSeveralHostsKeepsItsPort(t *testing.T) {
	if c := mustValue(parseLeaderConninfo("postgresql://a,b/postgres?port=5441")); c.Get("host") != "a,b" || c.Get("port") != "5441" {
		t.Error(c)
	}
}
