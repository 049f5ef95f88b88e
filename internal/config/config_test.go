package config

import (
	"log/slog"
	"maps"
	"os"
	"reflect"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/google/go-cmp/cmp/cmpopts"
	"pgregory.net/rapid"

	"github.com/lsnproxy/lsnproxy/failover"
	"github.com/lsnproxy/lsnproxy/internal/placement"
	"github.com/lsnproxy/lsnproxy/internal/testkit/proxytest"
	"github.com/lsnproxy/lsnproxy/pool"
	"github.com/lsnproxy/lsnproxy/session"
)

const sampleFile = "../../configs/lsnproxy.yaml"

func mustLoad(t *testing.T, s Source) Config {
	t.Helper()
	c, err := Load(s)
	if err != nil {
		t.Fatal(err)
	}
	return c
}

// TestSampleShowsDefaults checks that the sample configuration mentions every key, and that the
// commented-out values are the defaults.
func TestSampleShowsDefaults(t *testing.T) {
	text, err := os.ReadFile(sampleFile)
	if err != nil {
		t.Fatal(err)
	}
	want := Defaults()
	want.Nodes = []string{"10.0.0.1:5432", "10.0.0.2:5432", "10.0.0.3:5432"}
	if diff := cmp.Diff(want, mustLoad(t, Source{File: sampleFile})); diff != "" {
		t.Errorf("as it is (-want +got):\n%s", diff)
	}
	// A commented-out key follows its # directly, while prose follows after a space.
	commented := regexp.MustCompile(`(?m)^( *)#([a-z_]+: )`)
	active := commented.ReplaceAllString(string(text), "$1$2")
	c := mustLoad(t, Source{File: proxytest.WriteFile(t, active)})
	if diff := cmp.Diff(want, c, cmpopts.EquateEmpty()); diff != "" {
		t.Errorf("with its comments taken off (-want +got):\n%s", diff)
	}
	for key, kind := range keyTypes {
		name := key[strings.LastIndexByte(key, '.')+1:]
		if isScalar(kind) && !regexp.MustCompile(`(?m)^[# -]*`+name+`: `).Match(text) {
			t.Errorf("%s is not explained", key)
		}
	}
}

// TestSampleUsers checks that the examples of users and databases in the sample configuration load.
func TestSampleUsers(t *testing.T) {
	text, err := os.ReadFile(sampleFile)
	if err != nil {
		t.Fatal(err)
	}
	example := regexp.MustCompile(`(?m)^#   (users:|databases:|  [ -] .*)$`).FindAllStringSubmatch(string(text), -1)
	var lines []string
	for _, m := range example {
		lines = append(lines, m[1])
	}
	password := proxytest.WriteFile(t, "from the file\n")
	yaml := strings.ReplaceAll(strings.Join(lines, "\n"), "/etc/lsnproxy/report.password", password)
	c := mustLoad(t, Source{File: proxytest.WriteFile(t, yaml), Nodes: []string{"a:1"}})
	users := []User{{Name: "app", Password: "secret"}, {
		Name: "report", Password: "from the file", PasswordFile: password, MaxConnections: new(10), MaxClients: new(100),
		Pool: PoolOverride{Mode: new(session.ModeSession), Size: new(5)},
	}}
	if diff := cmp.Diff(users, c.Users); diff != "" {
		t.Errorf("(-want +got):\n%s", diff)
	}
	databases := []Database{{
		Name: "archive", MaxConnections: new(20), Pool: PoolOverride{Min: new(2), Idle: new(time.Hour)},
		Reads: ReadsOverride{Consistency: new(placement.LevelBounded), Staleness: new(10 * time.Second)},
	}, {Name: "reports", DBName: "archive", User: "report", Password: "from the file", PasswordFile: c.Users[1].PasswordFile, ReadOnly: true, ListedUsersOnly: new(true)}}
	if diff := cmp.Diff(databases, c.Databases); diff != "" {
		t.Errorf("(-want +got):\n%s", diff)
	}
}

// TestOverrides checks that a user's settings override a database's, which override the global
// ones.
func TestOverrides(t *testing.T) {
	c := mustLoad(t, Source{Nodes: []string{"a:1"}, File: proxytest.WriteFile(t, `
pool: {size: 10, min: 1, mode: statement, max_user_connections: 9}
reads: {wait: 0, staleness: 1m, level_wait: {service: 3s}}
max_database_clients: 8
databases: [{name: d, max_clients: 0, max_connections: 4, pool: {size: 20, idle: 1s}, reads: {consistency: bounded, wait: 1s, level_wait: {session: 5s, strong: 6s}, lost_write: notice}}]
users: [{name: u, max_clients: 3, max_connections: 5, pool: {size: 30, mode: session, lifetime: 0}, reads: {consistency: strong, staleness_bytes: 1MB, delivery: off, optimistic: true, level_wait: {strong: 0}}}]
`)})
	reads := func(change func(*placement.Policy)) *placement.Policy {
		r := Defaults()
		p := r.Reads.Policy()
		p.Wait, p.ShortWait, p.MaxAge = 0, false, time.Minute // the global reads section of the YAML above
		change(&p)
		return &p
	}
	base := pool.Limits{
		Size: 10, Min: 1, Pressed: 5 * time.Second, Wait: 2 * time.Minute, Idle: 10 * time.Minute, Lifetime: time.Hour, OfUser: 9, FallbackShare: 75,
	}
	ofDatabase := base
	ofDatabase.Size, ofDatabase.Idle, ofDatabase.OfDatabase = 20, time.Second, 4
	both := ofDatabase
	both.Size, both.Lifetime, both.OfUser = 30, 0, 5
	for _, x := range []struct {
		database, user string
		limits         pool.Limits
		policy         session.Policy
	}{
		{"x", "x", base, session.Policy{Mode: session.ModeStatement, OfDatabase: 8}},
		{"d", "x", ofDatabase, session.Policy{Mode: session.ModeStatement, Reads: reads(func(p *placement.Policy) {
			p.Level, p.Wait, p.Lost = placement.LevelBounded, time.Second, placement.LostNotice
			p.Waits[placement.LevelSession], p.Waits[placement.LevelStrong] = placement.LevelWait{Set: true, Time: 5 * time.Second}, placement.LevelWait{Set: true, Time: 6 * time.Second}
		})}},
		{"d", "u", both, session.Policy{Mode: session.ModeSession, OfUser: 3, Reads: reads(func(p *placement.Policy) {
			p.Level, p.Wait, p.MaxBytes, p.Lost = placement.LevelStrong, time.Second, 1<<20, placement.LostNotice
			p.Delivery, p.Optimistic = placement.DeliverOff, true
			p.Waits[placement.LevelSession], p.Waits[placement.LevelStrong] = placement.LevelWait{Set: true, Time: 5 * time.Second}, placement.LevelWait{Set: true}
		})}},
	} {
		if diff := cmp.Diff(x.limits, c.PoolLimits(x.database, x.user)); diff != "" {
			t.Errorf("%s, %s (-want +got):\n%s", x.database, x.user, diff)
		}
		if diff := cmp.Diff(x.policy, c.SessionPolicy(x.database, x.user)); diff != "" {
			t.Errorf("%s, %s (-want +got):\n%s", x.database, x.user, diff)
		}
	}
}

// TestWrongOverrides checks that every error in per-database and per-user settings is reported with
// its key path.
func TestWrongOverrides(t *testing.T) {
	_, err := Load(Source{Nodes: []string{"a:1"}, File: proxytest.WriteFile(t, `
pool: {mode: lazy, min: 30, reserve_wait: -1s, fallback_share: 0}
databases:
- {name: d, max_clients: -1, pool: {sise: 20, idle: 5}, reads: {consistency: sesion, wait: -1s}}
- {name: d, reads: {consistency: bounded}}
- {pool: {size: 0}, reads: {consistency: bounded, staleness: 0}}
users: [{name: u, max_conections: 3, pool: {size: 3}, reads: {staleness: 0}}, {name: v, pool: 7, reads: {lost_write: hide, max_lag: 1s, level_wait: {strong: -1s, leader: 1s}}}]
`)})
	problems, ok := err.(*Problems)
	if !ok {
		t.Fatal(err)
	}
	got := make(map[string]string)
	for _, p := range problems.List {
		got[p.Key] = p.Message
	}
	want := map[string]string{
		"pool.mode":                        `want transaction, session or statement, not "lazy"`,
		"pool.min":                         "the minimum pool size (30) exceeds the pool size (20)",
		"pool.fallback_share":              "must be a percentage from 1 to 100, not 0",
		"pool.reserve_wait":                "must not be negative: -1s",
		"databases[0].max_clients":         "must be at least 0, not -1",
		"databases[0].pool.sise":           "unknown key; did you mean databases[0].pool.size?",
		"databases[0].pool.idle":           "want a duration with a unit, like 50ms, 10s, 30min or 1d, not 5",
		"databases[1].name":                "d is listed twice",
		"databases[2].name":                "must not be empty",
		"databases[2].pool.size":           "must be at least 1, not 0",
		"databases[0].reads.consistency":   "must be session, leader, strong, service, bounded, eventual or auto",
		"databases[0].reads.wait":          "must not be negative: -1s",
		"databases[2].reads.consistency":   "level bounded needs staleness or staleness_bytes",
		"users[0].reads":                   "level bounded needs staleness or staleness_bytes in database d",
		"users[1].reads.lost_write":        "must be error or notice",
		"users[1].reads.level_wait.strong": "must not be negative: -1s",
		"users[1].reads.level_wait.leader": "unknown key; did you mean users[1].reads.level_wait.auto?",
		"users[1].reads.max_lag":           "unknown key; did you mean reads.max_lag?",
		"users[0].max_conections":          "unknown key; did you mean users[0].max_connections?",
		"users[0].pool.size":               "the minimum pool size (30) exceeds the pool size (3)",
		"users[1].pool":                    "want a section of keys",
	}
	for key, what := range want {
		if got[key] != what {
			t.Errorf("%s: %q, want %q", key, got[key], what)
		}
	}
}

func TestMinimalIsEnough(t *testing.T) {
	c := mustLoad(t, Source{File: "../../configs/minimal.yaml"})
	if len(c.Nodes) != 3 || c.Pool.Size != Defaults().Pool.Size {
		t.Errorf("%+v", c)
	}
}

func TestEveryKeyCanBeSet(t *testing.T) {
	password, key, users := proxytest.WriteFile(t, "geheim\r\n"), proxytest.WriteFile(t, "MDEyMzQ1Njc4OWFiY2RlZg==\n"), proxytest.WriteFile(t, `"a" "b"`)
	c := mustLoad(t, Source{
		File: proxytest.WriteFile(t, `
Listen: 127.0.0.1:1
nodes: [a:1, "[::1]:2"]
users: [{name: A, password: "007"}]
pool:
reads: {max_lag_bytes: 4096, max_lag: 0}
`),
		Nodes: []string{"b:3"},
		Overrides: []string{
			"listen=:5", "unix_socket.dir=/run/a", "unix_socket.mode=0770", "unix_socket.group=0", "http=", "monitor.user=u", "monitor.password_file=" + password, "monitor.database=d",
			"dns.refresh=9s", "monitor.interval=1s", "monitor.timeout=2m", "POOL.size=1", "pool.wait=1ns", "pool.idle=0", "pool.lifetime=0s",
			"pool.connect=1h30m", "pool.mode=statement", "pool.min=1", "pool.reserve=2", "pool.reserve_wait=3s",
			"pool.max_database_connections=4", "pool.max_user_connections=5", "max_database_clients=6", "max_user_clients=7",
			"reads.wait=0", "reads.consistency=eventual", "reads.staleness=2s", "reads.staleness_bytes=1kB",
			"reads.fallback=stale", "reads.no_follower=error", "reads.lost_write=notice",
			"reads.delivery=lazy", "reads.optimistic=true", "reads.advise=true", "reads.level_wait.strong=7s", "reads.prefer=nearest", "reads.slow_start=0", "reads.return_after=0", "reads.silence=0",
			"tcp.keepalive=false", "tcp.keepidle=1s", "tcp.keepintvl=2s", "tcp.keepcnt=3", "tcp.user_timeout=4s", "leader_wait=3s", "login_timeout=4s", "max_clients=5",
			"max_prepared_statements=6", "replication.max_connections=9", "engine.loops=7", "engine.kernel=io_uring", "log.level=debug", "log.format=json", "log.connections=true", "log.disconnections=true", "log.pooler_errors=false", "log.stats=true",
			"application_name_add_host=true", "shutdown_grace=8s", "take_over.keep_clients=2h", "take_over.keep_idle_clients=0",
			"test.ignore_positions=true", "monitor.wal_stream=false",
			"cluster.id=p1", "cluster.bind=127.0.0.1:7", "cluster.advertise=h:8", "cluster.key_file=" + key, "cluster.label=x",
			"cluster.data=d", "cluster.expect=3", "cluster.heartbeat=1ms", "cluster.election=5ms", "cluster.lease=18ms",
			"failover.mode=promote", "failover.timeout=4s", "failover.durability=sync", "failover.max_lost_bytes=2MB",
			"failover.require_all_followers=true", "failover.drain=5s", "failover.user=f", "failover.password_file=" + password,
			"failover.require_standby=false", "failover.limit.count=0", "failover.limit.window=1m", "failover.limit.delay=9s",
			"failover.database=e", "failover.record=false", "failover.hooks.timeout=6s", "console.database=g",
			"http_token_file=" + password, "http_tls=false", "auth.method=trust", "auth.lookup=off", "auth.recheck=7s", "auth.max_unproven=8", "auth.file=" + users,
			"tls.mode=require", "servers.tls=require", "servers.ca_file=system",
		},
	})
	want := Config{
		Listen: ":5", UnixSocket: UnixSocket{Dir: "/run/a", Mode: 0o770, Group: "0"}, Nodes: []string{"b:3"}, HTTPToken: "geheim", HTTPTokenFile: password,
		Auth:    Auth{Method: "trust", Lookup: "off", Recheck: 7 * time.Second, MaxUnproven: 8, File: users},
		TLS:     TLS{Mode: "require"},
		Servers: Servers{TLS: "require", CAFile: "system"},
		DNS:     DNS{Refresh: 9 * time.Second},
		Monitor: Monitor{User: "u", Password: "geheim", PasswordFile: password, Database: "d", Interval: time.Second, Timeout: 2 * time.Minute},
		Users:   []User{{Name: "A", Password: "007"}},
		Pool: Pool{
			Mode: session.ModeStatement, Size: 1, FallbackShare: 75, Min: 1, Reserve: 2, ReserveWait: 3 * time.Second, Wait: 1, Connect: 90 * time.Minute,
			MaxDatabaseConnections: 4, MaxUserConnections: 5,
		},
		MaxDatabaseClients: 6, MaxUserClients: 7,
		Reads: Reads{
			Consistency: placement.LevelEventual, Staleness: 2 * time.Second, StalenessBytes: 1 << 10,
			Fallback: placement.FallbackStale, NoFollower: placement.FallbackError, LostWrite: placement.LostNotice, Delivery: placement.DeliverLazy,
			Optimistic: true, Advise: true, LevelWait: LevelWait{Strong: new(7 * time.Second)}, MaxLagBytes: 4096, Prefer: "nearest",
		},
		TCP:        TCP{KeepIdle: time.Second, KeepIntvl: 2 * time.Second, KeepCnt: 3, UserTimeout: 4 * time.Second},
		LeaderWait: 3 * time.Second, LoginTimeout: 4 * time.Second, MaxClients: 5, MaxPreparedStatements: 6, Replication: Replication{MaxConnections: 9},
		Engine: Engine{Loops: 7, Kernel: "io_uring"}, Log: Log{Level: -4, Format: "json", Connections: true, Disconnections: true, Stats: true},
		ApplicationNameAddHost: true,
		ShutdownGrace:          8 * time.Second, TakeOver: TakeOver{KeepClients: 2 * time.Hour}, Test: Testing{IgnorePositions: true},
		Console: Console{Database: "g"},
		Cluster: Cluster{
			ID: "p1", Bind: "127.0.0.1:7", Advertise: "h:8", Key: "MDEyMzQ1Njc4OWFiY2RlZg==", KeyFile: key, Label: "x", Data: "d",
			Expect: 3, Heartbeat: time.Millisecond, Election: 5 * time.Millisecond, Lease: 18 * time.Millisecond,
		},
		Failover: Failover{
			Mode: failover.Promote, Timeout: 4 * time.Second, Durability: "sync", MaxLost: 2 << 20, RequireAll: true, Drain: 5 * time.Second,
			User: "f", Password: "geheim", PasswordFile: password, Database: "e", Hooks: Hooks{Timeout: 6 * time.Second},
			Limit: FailoverLimit{Window: time.Minute, Delay: 9 * time.Second},
		},
	}
	if diff := cmp.Diff(want, c); diff != "" {
		t.Errorf("(-want +got):\n%s", diff)
	}
}

// TestKeysAreDistinct checks that keys are lower-case, because --set and Viper ignore case, and
// that no two keys share an environment variable.
func TestKeysAreDistinct(t *testing.T) {
	all := slices.Sorted(maps.Keys(keyTypes))
	for _, key := range all {
		if key != strings.ToLower(key) || key == "" {
			t.Errorf("key %q", key)
		}
	}
	named := make(map[string]string)
	for key := range keyTypes {
		if name := envVarName(key); name != "" && named[name] != "" {
			t.Errorf("%s sets both %s and %s", name, key, named[name])
		} else {
			named[name] = key
		}
	}
	if len(all) < 30 {
		t.Errorf("only %d keys: %v", len(all), all)
	}
}

func TestSuggestion(t *testing.T) {
	for key, want := range map[string]string{
		"pool.siz": "pool.size", "listn": "listen", "max_lag": "reads.max_lag", "monitoring.interval": "monitor.interval",
		"pool_size": "pool.size", "user": "users", "loops": "engine.loops", "zzz": "", "x": "",
	} {
		got := SuggestKey(key)
		if want != "" {
			want = "; did you mean " + want + "?"
		}
		if got != want {
			t.Errorf("%s: %q, want %q", key, got, want)
		}
	}
}

func TestSize(t *testing.T) {
	for text, want := range map[string]ByteSize{
		"0": 0, "512": 512, "1B": 1, "8kB": 8192, "16MB": 16 << 20, "16 MB": 16 << 20, "1GB": 1 << 30, "2TB": 2 << 40,
	} {
		var s ByteSize
		if err := s.UnmarshalText([]byte(text)); err != nil || s != want {
			t.Errorf("%s: %d, %v, want %d", text, s, err, want)
		}
	}
	for _, text := range []string{"", "MB", "-1", "1.5GB", "16mb", "16MiB", "16777216TB", "18446744073709551616", "1 2"} {
		var s ByteSize
		if err := s.UnmarshalText([]byte(text)); err == nil {
			t.Errorf("%q: no error but %d", text, s)
		}
	}
	rapid.Check(t, func(t *rapid.T) {
		want := ByteSize(rapid.Uint64().Draw(t, "size"))
		var s ByteSize
		if err := s.UnmarshalText([]byte(want.String())); err != nil || s != want {
			t.Fatalf("%d is printed as %s and read as %d, %v", uint64(want), want, uint64(s), err)
		}
	})
}

func TestWarnings(t *testing.T) {
	for listen, want := range map[string]int{
		"127.0.0.1:1": 0, "localhost:1": 0, "[::1]:1": 0, "127.9.9.9:1": 0,
		":1": 1, "0.0.0.0:1": 1, "[::]:1": 1, "10.0.0.1:1": 1, "db.example:1": 1,
	} {
		c := Defaults()
		c.Listen = listen
		if got := c.Warnings(); len(got) != want {
			t.Errorf("%s: %q", listen, got)
		}
	}
	c := Defaults()
	c.Test.IgnorePositions = true
	if len(c.Warnings()) != 1 {
		t.Error("no warning of test.ignore_positions")
	}
	if c.HTTPTokenFile = "empty"; len(c.Warnings()) != 2 {
		t.Error("no warning of an empty http_token_file")
	}
}

func TestLogFormats(t *testing.T) {
	for format, want := range map[string]string{
		"text": `level=WARN msg="two words" a=1`,
		"json": `"level":"WARN","msg":"two words","a":1}`,
	} {
		var out strings.Builder
		log := NewLogger(Log{Format: format}, slog.LevelWarn, &out)
		log.Info("not this")
		log.Warn("two words", "a", 1)
		if got := out.String(); !strings.HasSuffix(got, want+"\n") || strings.Contains(got, "not this") {
			t.Errorf("%s: %s", format, got)
		}
	}
}

// TestWrongCluster checks that errors in the cluster section are reported with their key, and that
// unsafe settings cause a warning.
func TestWrongCluster(t *testing.T) {
	for text, want := range map[string]string{
		`{bind: here}`:                                   `cluster.bind: want host:port, not "here"`,
		`{bind: "127.0.0.1:1"}`:                          "cluster: a data directory is required, because votes must survive a restart",
		`{bind: "h:1", data: d, key: MTIz}`:              "cluster: the key must have 16, 24 or 32 bytes, not 3",
		`{bind: "h:1", data: d, key: "?"}`:               "cluster.key: want 16, 24 or 32 bytes in base64; generate a key with: openssl rand -base64 32",
		`{bind: "h:1", data: d, join: [x]}`:              `cluster.join[0]: want host:port, not "x"`,
		`{bind: "h:1", data: d, voters: [a, a]}`:         "cluster.voters[1]: a is listed twice",
		`{join: ["h:1"]}`:                                "cluster: other proxies are configured, but there is no bind address for gossip",
		`{lease: 3s}`:                                    "cluster: the lease must be at least 3 election timeouts and 3 heartbeats, that is 3.3s, not 3s",
		`{heartbeat: 300ms}`:                             "cluster: the election timeout must be at least 5 heartbeats, that is 1.5s, not 1s",
		`{bind: "h:1", data: d, voters: [a], expect: 1}`: "cluster: set either the voters or their expected number, not both",
	} {
		_, err := Load(Source{Nodes: []string{"a:1"}, File: proxytest.WriteFile(t, "cluster: "+text)})
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: %v, want %s", text, err, want)
		}
	}
	for text, want := range map[string]int{
		`{bind: "127.0.0.1:1", data: d, expect: 3}`: 0, `{bind: "10.0.0.1:1", data: d, expect: 3}`: 1,
		`{bind: "10.0.0.1:1", data: d, expect: 2}`: 2, `{bind: "127.0.0.1:1", data: d, voters: [a, b]}`: 1,
	} {
		c := mustLoad(t, Source{Nodes: []string{"a:1"}, File: proxytest.WriteFile(t, "cluster: "+text)})
		if got := c.Warnings(); len(got) != want {
			t.Errorf("%s: %q", text, got)
		}
	}
}

func isScalar(t reflect.Type) bool { return t.Kind() != reflect.Struct && t.Kind() != reflect.Slice }
