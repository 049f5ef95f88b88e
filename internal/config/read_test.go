package config

import (
	"maps"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/lsnproxy/lsnproxy/internal/testkit/proxytest"
)

// TestValueSyntax checks that values are parsed by PostgreSQL's rules rather than YAML's, and that
// a single value is accepted for a list.
func TestValueSyntax(t *testing.T) {
	t.Setenv("LSNPROXY_POOL_SIZE", "7")
	t.Setenv("LSNPROXY_POOL_MIN", "3")
	t.Setenv("LSNPROXY_CONSOLE_WATCHERS", "a, b")
	t.Setenv("LSNPROXY_HTTP", "10.0.0.1:9432") // read by commands such as status; must not set the key http
	t.Setenv("LSNPROXY_PORT", "tcp://10.0.0.1:6432")
	c := mustLoad(t, Source{Overrides: []string{"pool.min=2", "console.users=postgres"}, File: proxytest.WriteFile(t, `
listen: "*"
nodes: 10.0.0.1
users: {name: app, password: 0123, certificates: web, pool: {lifetime: 1d}}
auth: {rules: {users: [1, yes], addresses: 10.0.0.0/8, tls: on, method: trust}}
pool: {size: 9, reserve: 1e3, wait: 30min, idle: 1.5 h}
max_clients: "12"
reads: {weights: {node: 10.0.0.1, weight: 2}}
failover: {hooks: {fence: "/bin/fence,now"}}
`)})
	want := Defaults()
	want.Listen, want.Nodes = ":6432", []string{"10.0.0.1:5432"}
	want.Users = []User{{Name: "app", Password: "0123", Certificates: []string{"web"}, Pool: PoolOverride{Lifetime: new(24 * time.Hour)}}}
	want.Auth.Rules = []AuthRule{{Users: []string{"1", "yes"}, Addresses: []string{"10.0.0.0/8"}, TLS: new(true), Method: "trust"}}
	want.Pool.Size, want.Pool.Min, want.Pool.Reserve, want.Pool.Wait, want.Pool.Idle = 7, 2, 1000, 30*time.Minute, 90*time.Minute
	want.MaxClients, want.Console.Users, want.Console.Watchers = 12, []string{"postgres"}, []string{"a", "b"}
	want.Reads.Weights = []NodeWeight{{"10.0.0.1:5432", 2}}
	want.Failover.Hooks.Fence = Command{"/bin/fence,now"}
	if diff := cmp.Diff(want, c); diff != "" {
		t.Errorf("(-want +got):\n%s", diff)
	}
}

// TestErrorExplanations checks that common mistakes get an error that names their cause.
func TestErrorExplanations(t *testing.T) {
	for text, want := range map[string]string{
		"pool:\n\tsize: 3":                            "line 2 is indented with a tab: use spaces",
		"pool:\n  size:\u00a03":                       "line 2 contains an invisible or non-ASCII space character (U+00A0): type a space",
		"pool:\n  size:\u00a03\n  min: 1":             "line 2 contains an invisible or non-ASCII space character (U+00A0): type a space",
		"# gr\xfcn\nlisten: x":                        "line 1 is not in UTF-8: save the file in that encoding",
		"[databases]\na = host=b":                     "this is a PgBouncer configuration: convert it with `lsnproxy convert FILE`",
		"listen = 127.0.0.1:6432":                     "line 1: write KEY: VALUE, with a colon",
		"pool: {size: 010}":                           `pool.size: want an integer without a leading 0, not "010"`,
		"pool: {size: 1.5}":                           "pool.size: want an integer, not 1.5",
		"pool: {size: -3}":                            "1 error\n  pool.size: must be at least 1, not -3",
		"pool: {default_pool_size: 3}":                "pool.default_pool_size: unknown key; PgBouncer's default_pool_size is pool.size",
		"listen_addr: 10.0.0.1":                       "listen_addr: unknown key; PgBouncer's listen_addr is listen",
		"users: [{name: a, max_user_connections: 3}]": "users[0].max_user_connections: unknown key; PgBouncer's max_user_connections is users[0].max_connections",
		"transaction_timeout: 5":                      "transaction_timeout: unknown key; PgBouncer's transaction_timeout has no equivalent: use transaction_timeout on the servers",
		"nodes: 'postgres://a:1/b'":                   `nodes[0]: want host:port, not "postgres://a:1/b"`,
		"nodes: [host=a port=1]":                      `nodes[0]: want host:port, not "host=a port=1"`,
		"nodes: ['${HOST}:1']":                        `nodes[0]: want host:port, not "${HOST}:1": "${HOST}" is neither a host name nor an IP address`,
		"unix_socket: {mode: 999}":                    `unix_socket.mode: want a mode like 0770, not "999"`,
		"unix_socket: {dir: run}":                     `unix_socket.dir: want the absolute path of a directory`,
		"listen: /run/postgresql":                     `listen: want host:port`,
		"nodes: [10.0.0.300]":                         `nodes[0]: want host:port, not "10.0.0.300"`,
		"listen: 6432":                                `listen: want host:port, not "6432"`,
		"failover: {hooks: {fence: /bin/fence now}}":  "failover.hooks.fence: want a list, such as [a, b]",
	} {
		s := Source{File: proxytest.WriteFile(t, text)}
		if !strings.HasPrefix(text, "nodes") {
			s.Nodes = []string{"a:1"}
		}
		if _, err := Load(s); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%q: %v, want %s", text, err, want)
		}
	}
}

func TestFullAddress(t *testing.T) {
	for text, want := range map[string]string{
		"db:1": "db:1", "db.example.org": "db.example.org:5432", "10.0.0.1": "10.0.0.1:5432",
		"::1": "[::1]:5432", "[::1]": "[::1]:5432", "[fe80::1%eth0]:1": "[fe80::1%eth0]:1",
		"/run/postgresql": "/run/postgresql:5432", "/run/postgresql/:1": "/run/postgresql:1", "/run/postgresql/.s.PGSQL.1": "/run/postgresql:1",
		"db_1": "db_1:5432", "10.0.0": "10.0.0", "5432": "5432", "3com.com": "3com.com:5432", " db ": "db:5432", "a b": "a b", "": "", "x=1": "x=1",
	} {
		if got := NormalizeNode(text); got != want {
			t.Errorf("%q: %q, want %q", text, got, want)
		}
	}
}

// TestVariables checks that environment variables set keys, and that errors and warnings name the
// variable.
func TestVariables(t *testing.T) {
	t.Setenv("LSNPROXY_POOL_WAIT", "5")
	t.Setenv("LSNPROXY_MAX_CLIENTS", "many")
	_, err := Load(Source{Nodes: []string{"a:1"}, Overrides: []string{"max_clients=few"}})
	if err == nil || !strings.Contains(err.Error(), `not "5" (from LSNPROXY_POOL_WAIT in the environment)`) || !strings.Contains(err.Error(), `not "few"`) ||
		strings.Contains(err.Error(), "LSNPROXY_MAX_CLIENTS") {
		t.Errorf("%v", err)
	}
	t.Setenv("LSNPROXY_POOL_WAIT", "5s")
	t.Setenv("LSNPROXY_POOL_SIZ", "5")
	t.Setenv("LSNPROXY_SERVICE_HOST", "10.0.0.1") // set by Kubernetes for a service named lsnproxy
	c := mustLoad(t, Source{Nodes: []string{"a:1"}, Overrides: []string{"max_clients=5", "monitor.password=${PGPASSWORD}"}, File: proxytest.WriteFile(t, "users: {name: a, password: '${A}'}")})
	want := []string{
		"monitor.password: environment variables in values are not expanded; LSNPROXY_MONITOR_PASSWORD in the environment sets this key",
		"users[0].password: environment variables in values are not expanded",
		"the environment variable LSNPROXY_POOL_SIZ matches no key; did you mean LSNPROXY_POOL_SIZE?",
	}
	if diff := cmp.Diff(want, c.Warnings()); diff != "" {
		t.Errorf("(-want +got):\n%s", diff)
	}
}

// TestPgBouncerKeysExist checks that every key that a PgBouncer setting maps to exists.
func TestPgBouncerKeysExist(t *testing.T) {
	all := maps.Clone(otherPgBouncerKeys)
	for _, p := range PgBouncerSettings {
		all[p.Name] = p.Key
	}
	for from, to := range all {
		if keyTypes[to] == nil || keyForPgBouncerSetting(from) != to {
			t.Errorf("%s has become %s", from, to)
		}
	}
	for from, p := range PgBouncerParameters {
		userOnly := p.Key == from // the timeouts, which PgBouncer does not accept for a database either
		if !userOnly && keyTypes["databases[]."+p.Key] == nil || keyTypes["users[]."+p.Key] == nil {
			t.Errorf("%s has become %s", from, p.Key)
		}
	}
}
