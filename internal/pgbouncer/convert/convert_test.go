package convert

import (
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/lsnproxy/lsnproxy/internal/config"
	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
	"github.com/lsnproxy/lsnproxy/session"
)

// convertFiles converts pgbouncer.ini among the files, which it writes to a new directory.
func convertFiles(t *testing.T, o Options, files map[string]string) (output string, err error) {
	t.Helper()
	dir := t.TempDir()
	for name, text := range files {
		pgtest.Must(t, os.WriteFile(filepath.Join(dir, name), []byte(text), 0o600))
	}
	o.File = filepath.Join(dir, "pgbouncer.ini")
	var out strings.Builder
	err = Run(&out, io.Discard, o)
	return out.String(), err
}

func loadConverted(t *testing.T, output string) config.Config {
	t.Helper()
	return mustLoad(t, config.Source{File: "converted.yaml", Text: []byte(output)})
}

func TestConvert(t *testing.T) {
	output, err := convertFiles(t, Options{Leader: []string{"10.0.0.1:5433"}}, map[string]string{
		"more.ini":     "[users]\nreport = pool_mode=statement max_user_connections=010\n",
		"userlist.txt": "\"app\" \"it's: #secret\"\n\"a_hash\" \"md5" + strings.Repeat("0", 32) + "\"\n# the end\n",
		"pgbouncer.ini": `[databases]
app = host=10.0.0.1 port=5433 pool_size=7 max_db_connections=30 connect_query='SELECT 1'
app_ro = host=10.0.0.2 port=5433 dbname=app
* = host=10.0.0.1 port=5433
local = port=5433
[pgbouncer]
listen_addr = *
listen_port = 0x1b58
unix_socket_dir = /run/bouncer
unix_socket_mode = 504
auth_file = userlist.txt
admin_users = postgres dba
stats_users = stats
default_pool_size = 0x10
server_idle_timeout = 30.5
server_lifetime = 0
transaction_timeout = 5
dns_max_ttl = 60
application_name_add_host = 1
log_connections = 0
%include more.ini
`,
	})
	if err != nil {
		t.Fatalf("%v\n%s", err, output)
	}
	for _, want := range []string{"server_lifetime = 0: ", "transaction_timeout = 5: use transaction_timeout"} {
		if !strings.Contains(output, want) {
			t.Errorf("no note %q", want)
		}
	}
	c := loadConverted(t, output)
	if c.Listen != ":7000" || strings.Join(c.Nodes, " ") != "10.0.0.1:5433 10.0.0.2:5433 /run/bouncer:5433" || c.Pool.Size != 16 || c.MaxClients != 100 ||
		c.Pool.Mode != session.ModeSession || c.Pool.Idle.Seconds() != 30.5 || c.Pool.Connect.Seconds() != 15 || c.DNS.Refresh.Seconds() != 60 ||
		c.UnixSocket.Dir != "/run/bouncer" || c.UnixSocket.Mode != 0o770 || c.Console.Database != config.PgBouncerConsole || strings.Join(c.Console.Users, " ") != "postgres dba" {
		t.Errorf("%+v", c)
	}
	if !c.ApplicationNameAddHost || c.Log.Connections || !c.Log.Disconnections || !c.Log.PoolerErrors {
		t.Errorf("application_name_add_host and log: %+v", c)
	}
	if p, _, _ := c.PoolFor("app", "report"); p.Size != 7 || p.MaxDatabaseConnections != 30 || p.MaxUserConnections != 10 || p.Mode != session.ModeStatement {
		t.Errorf("app for report: %+v", p)
	}
	if rw, ro := c.SessionPolicy("app", ""), c.SessionPolicy("app_ro", ""); rw.DBName != "" || rw.ReadOnly || ro.DBName != "app" || !ro.ReadOnly {
		t.Errorf("app: %+v, app_ro: %+v", rw, ro)
	}
	if c.Monitor.User != "app" || c.Monitor.Password != "it's: #secret" || c.Monitor.Database != "app" {
		t.Errorf("monitor: %+v", c.Monitor)
	}
	if t.Failed() {
		t.Log(output)
	}
}

// TestConvertRefuses adds one setting at a time to a convertible configuration and checks the
// reason for the refusal.
func TestConvertRefuses(t *testing.T) {
	const hba = "auth_type = hba\nauth_hba_file = hba.conf"
	for _, test := range []struct{ entry, settings, users, hba, want string }{
		{}, // the unchanged files convert
		{settings: hba, hba: "host all all 0.0.0.0/0 md5"},
		{settings: "auth_user = app\nauth_query = SELECT * FROM f($1)\nauth_dbname = app", entry: "* = host=db"},
		{settings: "auth_typ = hidden", want: "auth_typ: convert does not know"},
		{entry: "b = host=db pasword=hidden", want: "pasword: convert does not know"},
		{settings: "auth_type = pam", want: "auth_type = pam: want one of"},
		{settings: "pool_mode = sesion", want: "pool_mode = sesion: want"},
		{settings: "pool_mode =", want: "pool_mode = : want"},
		{settings: "max_client_conn = 0", want: "max_client_conn"},
		{settings: "disable_pqexec = 1", want: "simple query protocol"},
		{settings: `admin_users = "app"`, want: "quotes"},
		{settings: "stats_users = *", want: "wildcard"},
		{settings: "listen_addr = 10.0.0.1, 127.0.0.1", want: "one address"},
		{settings: "unix_socket_dir = @bouncer", want: "abstract"},
		{settings: "server_tls_protocols = tlsv1.3", want: "TLS 1.2 and 1.3"},
		{settings: "server_reset_query = DISCARD ALL; SET ROLE reader", want: "server_reset_query: lsnproxy does not run this"},
		{settings: "auth_file = missing.txt", want: "second argument"},
		{settings: "auth_file =", want: "no client can log in"},
		{settings: "auth_type = any", want: "without user="},
		{settings: "auth_type = trust\nauth_user = app", want: "does not run the query"},
		{settings: "auth_type = trust\n[users]\nroot = pool_mode=session", want: "not in auth_file"},
		{settings: "auth_user = app\nauth_query = SELECT * FROM f($1)", entry: "* = host=db", want: "set auth_dbname"},
		{settings: "auth_user = app", entry: "b = host=db auth_user=other", want: "differ between databases"},
		{settings: "auth_user = other", users: `"other" "` + md5Secret("other") + `"`, want: "--monitor-user"},
		{settings: "auth_user = app", users: `"locked" ""`, want: "would look the password up"},
		{entry: "ro = host=replica dbname=app", want: "--leader"},
		{entry: "b = host=${HOST}", want: "neither a host name nor an IP address"},
		{entry: "b = host=db connect_query='SET default_transaction_read_only = on'", want: "connect_query: lsnproxy does not run this"},
		{entry: "pgbouncer = host=db", want: "reserved"},
		{users: "# disabled\n\"root\" \"hidden\"", want: "stops reading at line 2"},
		{settings: hba, hba: "host all all all md5", want: "the address all"},
		{settings: hba, hba: "local all all peer map=m", want: "map="},
		{settings: hba, hba: "host all all ::/0 ldap ldapserver=x", want: "ldap"},
		{settings: hba, hba: `local "all" all trust`, want: `cannot match "all"`},
		{settings: hba, hba: "local all @missing trust", want: "no such file"},
	} {
		files := map[string]string{
			"pgbouncer.ini": fmt.Sprintf("[databases]\napp = host=db\n%s\n[pgbouncer]\nauth_file = users.txt\n%s\n", test.entry, test.settings),
			"users.txt":     "\"app\" \"hidden\"\n" + test.users, "hba.conf": test.hba,
		}
		output, err := convertFiles(t, Options{}, files)
		if (err != nil) != (test.want != "") || !strings.Contains(output, test.want) || strings.Contains(output, "hidden") {
			t.Errorf("%+v: %v\n%s", test, err, output)
		}
		if err == nil {
			loadConverted(t, output)
			continue
		}
		if strings.Contains(output, "nodes:") {
			t.Errorf("%+v: a refusal prints a configuration:\n%s", test, output)
		}
		if draft, err := convertFiles(t, Options{Force: true}, files); err != nil || !strings.Contains(draft, test.want) || !strings.Contains(draft, "\nnodes:") {
			t.Errorf("%+v with --force: %v\n%s", test, err, draft)
		}
	}
}

// TestConvertMonitorFlags: a user list with only hashes converts when the flags name a login.
func TestConvertMonitorFlags(t *testing.T) {
	password := filepath.Join(t.TempDir(), "password")
	pgtest.Must(t, os.WriteFile(password, []byte("secret\n"), 0o600))
	output, err := convertFiles(t, Options{MonitorUser: "mon", MonitorPasswordFile: password}, map[string]string{
		"pgbouncer.ini": "[databases]\napp = host=db\n[pgbouncer]\nauth_file = users.txt\n",
		"users.txt":     `"app" "md5` + strings.Repeat("0", 32) + `"`,
	})
	pgtest.Must(t, err)
	if m := loadConverted(t, output).Monitor; m.User != "mon" || m.Password != "secret" || m.Database != "app" {
		t.Errorf("monitor: %+v", m)
	}
}

func mustLoad(t *testing.T, s config.Source) config.Config {
	t.Helper()
	c, err := config.Load(s)
	if err != nil {
		t.Fatal(err)
	}
	return c
}
