package main

import (
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"reflect"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/jackc/pgx/v5/pgconn"

	"github.com/lsnproxy/lsnproxy/admin"
	"github.com/lsnproxy/lsnproxy/pgcluster"
	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
)

// TestCounts: of each key it is known when a new value counts, and of no other.
func TestCounts(t *testing.T) {
	for key, kind := range keys {
		section := kind.Kind() == reflect.Struct || kind.Kind() == reflect.Slice && kind.Elem().Kind() == reflect.Struct
		if _, known := WhenApplied[key]; known == section {
			t.Errorf("%s: say in counts whether it can change while the proxy runs", key)
		}
	}
	for key := range WhenApplied {
		if _, known := keys[key]; !known {
			t.Errorf("%s is no key", key)
		}
	}
}

// TestCountsInManual: docs/configuration.md says the same.
func TestCountsInManual(t *testing.T) {
	text, err := os.ReadFile("../../docs/configuration.md")
	pgtest.Must(t, err)
	lists := make(map[string]string)
	for _, when := range []string{admin.AtOnce, admin.NewConnections, admin.Restart} {
		_, row, found := strings.Cut(string(text), "\n| "+when+" | ")
		if !found {
			t.Fatalf("there is no row %q", when)
		}
		row, _, _ = strings.Cut(row, " |\n")
		lists[when] = strings.NewReplacer("`", "", ",", "").Replace(row)
	}
	if differ := cmp.Diff(WhenApplied, whenOf(lists)); differ != "" {
		t.Errorf("- in changes.go, + in the manual\n%s", differ)
	}
}

// TestSecretsStaySo: whatever is called a password, a key or a token is not shown.
func TestSecretsStaySo(t *testing.T) {
	c := Defaults()
	c.HTTPToken, c.Cluster.Key, c.Monitor.Password, c.Failover.Password = "hidden", "hidden", "hidden", "hidden"
	c.Users = []User{{Name: "app", Password: "hidden"}}
	found := 0
	for _, s := range c.Settings("") {
		if strings.Contains(s.Value, "hidden") {
			t.Errorf("%s is shown", s.Key)
		}
		if s.Value == "(secret)" {
			found++
		}
	}
	if found != 5 {
		t.Errorf("%d secrets", found)
	}
}

// reloadable starts a proxy from a file without any server, which returned function writes anew.
func reloadable(t *testing.T, text string) (p *Proxy, write func(string)) {
	t.Helper()
	file := filepath.Join(t.TempDir(), "lsnproxy.yaml")
	write = func(text string) {
		t.Helper()
		pgtest.Must(t, os.WriteFile(file, []byte("nodes: [127.0.0.1:1]\n"+text), 0o600))
	}
	write(text)
	s, err := Source{File: file, Overrides: []string{"listen=127.0.0.1:0", "http=127.0.0.1:0", "reads.silence=3s"}}.ReadFile()
	pgtest.Must(t, err)
	c := mustLoad(t, s)
	level := new(slog.LevelVar)
	p, err = startProxy(c, NewLogger(c.Log, level, io.Discard))
	pgtest.Must(t, err)
	t.Cleanup(func() { p.Close(0) })
	p.cameFrom(s, level)
	return p, write
}

// TestReload: what the file says now holds, what needs a restart is named and stays, and a file
// that is wrong changes nothing.
func TestReload(t *testing.T) {
	p, write := reloadable(t, "pool: {size: 3}\n")
	reload := func() (int, string) {
		t.Helper()
		answer, err := http.Post("http://"+p.http.Addr().String()+"/reload", "", nil)
		pgtest.Must(t, err)
		defer answer.Body.Close()
		text, err := io.ReadAll(answer.Body)
		pgtest.Must(t, err)
		return answer.StatusCode, strings.TrimSpace(string(text))
	}
	want := func(what string, status int, parts ...string) {
		t.Helper()
		got, text := reload()
		for _, part := range parts {
			if got != status || !strings.Contains(text, part) {
				t.Errorf("%s: %d %s, not %d %s", what, got, text, status, part)
			}
		}
	}
	inForce := func(key, value string) {
		t.Helper()
		for _, s := range p.present().Settings("") {
			if s.Key == key && s.Value != value {
				t.Errorf("%s is %q, not %q", key, s.Value, value)
			}
		}
	}
	want("nothing new", 200, "[]")
	write("pool: {size: 5}\nengine: {loops: 7}\nusers: [{name: app, password: new}]\nlog: {level: debug}\n")
	want("new values", 200, `{"key":"pool.size","when":"at once"}`, `{"key":"engine.loops","when":"restart"}`,
		`{"key":"users","when":"new connections"}`, `{"key":"users","when":"at once"}`)
	inForce("pool.size", "5")
	inForce("engine.loops", "0")
	inForce("reads.silence", "3s") // as said at the start
	if p.origin.level.Level() != slog.LevelDebug {
		t.Error("the log does not heed its new level")
	}
	write("pool: {size: 0}\nreads: {wait: 1s}\n")
	want("a wrong file", 409, "pool.size: must be at least 1, not 0")
	inForce("pool.size", "5")
	inForce("reads.wait", "auto")
	write("pool: {size")
	want("no YAML", 409, "yaml")
	inForce("pool.size", "5")

	if err := p.set("Pool.Size", "9"); err != nil {
		t.Error(err)
	}
	inForce("pool.size", "9")
	if err := p.set("default_pool_size", "8"); err != nil {
		t.Error(err)
	}
	if err := p.set("query_wait_timeout", "7"); err != nil {
		t.Error(err)
	}
	inForce("pool.size", "8")
	inForce("pool.wait", "7s")
	for key, code := range map[string]string{"pool.sise": "42704", "listen": "55P02", "pool.size": "22023", "max_client_conn": "22023"} {
		err := p.set(key, "nonsense")
		if refused, ok := err.(*admin.Refusal); !ok || refused.SQLSTATE != code {
			t.Errorf("SET %s: %v, not %s", key, err, code)
		}
	}
	write("pool: {size: 4}\n")
	want("after SET", 200, `{"key":"pool.size","when":"at once"}`, `{"key":"pool.wait","when":"at once"}`)
	inForce("pool.size", "4")
	inForce("pool.wait", "2m0s")
}

// TestReloadCertificates: other files are shown to who connects from then on, and so is what is new
// in the same ones.
func TestReloadCertificates(t *testing.T) {
	a, err := pgcluster.NewAuthority("reload")
	pgtest.Must(t, err)
	shown := func(p *Proxy) (name string) {
		t.Helper()
		c, err := pgconn.ParseConfig("postgres://postgres@" + p.clients.Addr().String() + "/postgres?sslmode=require")
		pgtest.Must(t, err)
		c.TLSConfig.VerifyConnection = func(s tls.ConnectionState) error {
			name = s.PeerCertificates[0].Subject.CommonName
			return errors.New("that is all")
		}
		if conn, err := pgconn.ConnectConfig(t.Context(), c); err == nil {
			_ = conn.Close(t.Context())
		}
		return name
	}
	p, write := reloadable(t, "")
	reload := func(ok bool, name string) {
		t.Helper()
		if _, err := p.Reload(); (err == nil) != ok {
			t.Errorf("before %q is shown: %v", name, err)
		}
		if got := shown(p); got != name {
			t.Errorf("%q is shown, not %q", got, name)
		}
	}
	reload(true, "")
	for _, name := range []string{"first", "second"} {
		cert, key := pgtest.Certificate(t, a, name, "127.0.0.1")
		write(fmt.Sprintf("tls: {cert_file: %q, key_file: %q}\n", cert, key))
		reload(true, name)
		if name == "first" {
			continue
		}
		newer, newerKey, err := a.Issue("third", "127.0.0.1")
		pgtest.Must(t, err)
		pgtest.Must(t, os.WriteFile(cert, newer, 0o600))
		reload(false, name) // the key is another's
		pgtest.Must(t, os.WriteFile(key, newerKey, 0o600))
		reload(true, "third")
	}
	write("tls: {mode: off}\n")
	reload(true, "")
}

// TestReloadUnderLoad: clients notice nothing of ten reloads.
func TestReloadUnderLoad(t *testing.T) { reloads(t, 4, 50, 10) }

// reloads has a proxy read its configuration again and again under pgbench with some clients, and
// some idle ones: by SIGHUP, by the command, and on the console in either form. Each fifth file is
// wrong. Nobody sees an error, and nobody is cut off.
func reloads(t *testing.T, busy, idle, times int) {
	cluster := pgtest.Start(t, pgcluster.Options{Followers: 1})
	file := filepath.Join(t.TempDir(), "lsnproxy.yaml")
	configure := func(text string) {
		t.Helper()
		nodes := cluster.Nodes()
		text = fmt.Sprintf("nodes: [%s, %s]\n%s", nodes[0].Addr(), nodes[1].Addr(), text)
		pgtest.Must(t, os.WriteFile(file+".new", []byte(text), 0o600))
		pgtest.Must(t, os.Rename(file+".new", file))
	}
	console := "lsnproxy" // its name, by which it chooses its form
	configure("console: {users: [postgres]}\n")
	p := run(t, "serve", "--config", file, "--listen", "127.0.0.1:0", "--http", "127.0.0.1:0")
	m := p.find(`msg=serving .*clients=(\S+) http=(\S+)`)
	clients, web := m[1], m[2]
	WaitReady(t, web, 200, "usable followers: 1 of 1")
	var waiting []*pgconn.PgConn
	for range idle {
		c, err := pgconn.Connect(t.Context(), "postgres://postgres@"+clients+"/postgres?sslmode=disable")
		pgtest.Must(t, err)
		defer c.Close(t.Context())
		waiting = append(waiting, c)
	}
	ways := []func() string{
		func() string { p.signal(syscall.SIGHUP); return "" },
		func() string {
			out, _ := exec.Command("lsnproxy", "reload", "--http", web).CombinedOutput()
			return string(out)
		},
		func() string {
			out, _ := exec.Command(cluster.Program("psql"), "-X", "postgres://postgres@"+clients+"/"+console+"?sslmode=disable", "-c", "RELOAD").CombinedOutput()
			return string(out)
		},
	}
	stop := steadily(t, cluster.Program("pgbench"), clients, busy)
	for i := range times {
		awaitProgress(t, cluster.Leader())
		if i%5 == 4 {
			configure("pool: nonsense")
			for way, reload := range ways {
				if told := reload(); way > 0 && !strings.Contains(told, "pool") {
					t.Errorf("why the file is wrong is not told: %q", told)
				}
				p.find("the configuration stays as it is.*pool")
			}
			continue
		}
		next := []string{"pgbouncer", "lsnproxy"}[i/3%2]
		configure(fmt.Sprintf("pool: {size: %d, mode: %s}\nreads: {wait: %dms}\nconsole: {users: [postgres], database: %s}\nengine: {loops: %d}\n",
			2+i%5, []string{"transaction", "session"}[i%2], 10+i, next, 3+i))
		if told := ways[i%3](); i%3 > 0 && !strings.Contains(told, "engine.loops") {
			t.Errorf("what needs a restart is not told: %q", told)
		}
		p.find(`msg="configuration read again" changed=.*reads.wait`)
		p.find(`msg="configuration read again" changed=engine.loops counts=restart`)
		console = next
	}
	awaitProgress(t, cluster.Leader())
	t.Logf("%d transactions in %d reloads", stop(), times)
	for _, c := range waiting {
		if _, err := c.Exec(t.Context(), "select 1").ReadAll(); err != nil {
			t.Fatalf("an idle client after %d reloads: %v", times, err)
		}
	}
	p.signal(syscall.SIGTERM)
	p.wantExit(0)
}

// awaitProgress returns when pgbench has committed something since.
func awaitProgress(t *testing.T, leader *pgcluster.Node) {
	t.Helper()
	c, err := pgconn.Connect(t.Context(), leader.URL("postgres"))
	pgtest.Must(t, err)
	defer c.Close(t.Context())
	count := func() string {
		all, err := c.Exec(t.Context(), "select count(*) from pgbench_history").ReadAll()
		pgtest.Must(t, err)
		return string(all[0].Rows[0][0])
	}
	before := count()
	pgtest.Eventually(t, "pgbench goes on", func() bool { return count() != before })
}

// steadily runs pgbench with some clients, again and again until stop, which returns how many
// transactions there were. None may fail.
func steadily(t *testing.T, pgbench, proxy string, clients int) (stop func() int) {
	t.Helper()
	host, port, _ := net.SplitHostPort(proxy)
	bench := func(args ...string) (string, error) {
		args = append(args, "-h", host, "-p", port, "-U", "postgres", "postgres")
		out, err := exec.Command(pgbench, args...).CombinedOutput()
		return string(out), err
	}
	if out, err := bench("-i", "-q"); err != nil {
		t.Fatalf("%v\n%s", err, out)
	}
	const each = 50
	stopping, done, all := make(chan struct{}), make(chan struct{}), 0
	go func() { // ends soon after stop, which waits for it
		defer close(done)
		for over := false; !over; {
			out, err := bench("-n", "-c", strconv.Itoa(clients), "-t", strconv.Itoa(each))
			if whole := fmt.Sprintf("%d/%d\n", each*clients, each*clients); err != nil || !strings.Contains(out, whole) {
				t.Errorf("pgbench: %v\n%s", err, out)
				return
			}
			all += each * clients
			select {
			case <-stopping:
				over = true
			default:
			}
		}
	}()
	return func() int {
		close(stopping)
		<-done
		return all
	}
}

// TestNotify: systemd hears when the proxy is ready, that it reads its configuration again, and
// when that is over.
func TestNotify(t *testing.T) {
	name := filepath.Join(t.TempDir(), "notify")
	manager, err := net.ListenUnixgram("unixgram", &net.UnixAddr{Name: name, Net: "unixgram"})
	pgtest.Must(t, err)
	defer manager.Close()
	t.Setenv("NOTIFY_SOCKET", name)
	p := run(t, "serve", "--node", "127.0.0.1:1", "--listen", "127.0.0.1:0", "--http", "")
	hear := func(want string) string {
		t.Helper()
		pgtest.Must(t, manager.SetReadDeadline(time.Now().Add(time.Minute)))
		text := make([]byte, 1000)
		n, err := manager.Read(text)
		pgtest.Must(t, err)
		if !strings.HasPrefix(string(text[:n]), want) {
			t.Errorf("systemd was told %q, not %s", text[:n], want)
		}
		return string(text[:n])
	}
	hear("READY=1")
	p.signal(syscall.SIGHUP)
	if told := hear("RELOADING=1"); !strings.Contains(told, "\nMONOTONIC_USEC=") {
		t.Errorf("when is not told: %q", told)
	}
	hear("READY=1")
	p.signal(syscall.SIGTERM)
	hear("STOPPING=1")
	p.wantExit(0)
}
