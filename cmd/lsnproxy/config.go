package main

import (
	"cmp"
	"log/slog"
	"time"

	"github.com/lsnproxy/lsnproxy/reactor"
	"github.com/lsnproxy/lsnproxy/route"
	"github.com/lsnproxy/lsnproxy/session"
)

// config is the configuration as its users write it. The packages below never
// see it: startProxy turns it into their options. Keys, units, defaults and
// reasons are explained in configs/lsnproxy.yaml.
type config struct {
	Listen string   `mapstructure:"listen"`
	HTTP   string   `mapstructure:"http"` // "": none
	Nodes  []string `mapstructure:"nodes"`

	UnixSocket unixSocketConfig `mapstructure:"unix_socket"`

	HTTPToken         string `mapstructure:"http_token"` // "": no commands from other hosts
	HTTPTokenFile     string `mapstructure:"http_token_file"`
	HTTPTokenRequired bool   `mapstructure:"http_token_required"` // from loopback too
	HTTPTLS           bool   `mapstructure:"http_tls"`

	Auth    authConfig    `mapstructure:"auth"`
	TLS     tlsConfig     `mapstructure:"tls"`
	Servers serversConfig `mapstructure:"servers"`

	DNS       dnsConfig        `mapstructure:"dns"`
	Monitor   monitorConfig    `mapstructure:"monitor"`
	Users     []userConfig     `mapstructure:"users"`
	Databases []databaseConfig `mapstructure:"databases"`
	Pool      poolConfig       `mapstructure:"pool"`
	Reads     readsConfig      `mapstructure:"reads"`

	Replication replicationConfig `mapstructure:"replication"`
	Console     consoleConfig     `mapstructure:"console"`
	Cluster     clusterConfig     `mapstructure:"cluster"`
	Failover    failoverConfig    `mapstructure:"failover"`

	TCP tcpConfig `mapstructure:"tcp"`

	LeaderWait            time.Duration `mapstructure:"leader_wait"`
	LoginTimeout          time.Duration `mapstructure:"login_timeout"`
	MaxClients            int           `mapstructure:"max_clients"`          // 0: no limit
	MaxDatabaseClients    int           `mapstructure:"max_database_clients"` // of each; 0: no limit
	MaxUserClients        int           `mapstructure:"max_user_clients"`     // of each; 0: no limit
	MaxPreparedStatements int           `mapstructure:"max_prepared_statements"`

	ApplicationNameAddHost bool `mapstructure:"application_name_add_host"`

	Engine        engineConfig  `mapstructure:"engine"`
	Log           logConfig     `mapstructure:"log"`
	ShutdownGrace time.Duration `mapstructure:"shutdown_grace"`
	Test          testConfig    `mapstructure:"test"`
}

type monitorConfig struct {
	User         string        `mapstructure:"user"`
	Password     string        `mapstructure:"password"`
	PasswordFile string        `mapstructure:"password_file"`
	Database     string        `mapstructure:"database"`
	Interval     time.Duration `mapstructure:"interval"`
	Timeout      time.Duration `mapstructure:"timeout"`
	Memory       string        `mapstructure:"memory"` // a file; "": none
	WALStream    bool          `mapstructure:"wal_stream"`
}

type userConfig struct {
	Name         string `mapstructure:"name"`
	Password     string `mapstructure:"password"`
	PasswordFile string `mapstructure:"password_file"`

	Certificates []string `mapstructure:"certificates"` // names in them, beside the user's own
	SystemUsers  []string `mapstructure:"system_users"` // beside the one of the same name, by a Unix socket

	Pool           poolOverride  `mapstructure:"pool"`
	Reads          readsOverride `mapstructure:"reads"`
	MaxConnections *int          `mapstructure:"max_connections"`
	MaxClients     *int          `mapstructure:"max_clients"`
}

type databaseConfig struct {
	Name   string `mapstructure:"name"`   // or anyDatabase
	DBName string `mapstructure:"dbname"` // on the servers; empty: the same

	User         string `mapstructure:"user"` // that server connections log in as; empty: the client's
	Password     string `mapstructure:"password"`
	PasswordFile string `mapstructure:"password_file"`

	ReadOnly        bool  `mapstructure:"read_only"`
	ListedUsersOnly *bool `mapstructure:"listed_users_only"`

	Pool           poolOverride  `mapstructure:"pool"`
	Reads          readsOverride `mapstructure:"reads"`
	MaxConnections *int          `mapstructure:"max_connections"`
	MaxClients     *int          `mapstructure:"max_clients"`
}

type poolConfig struct {
	Mode        session.Mode  `mapstructure:"mode"`
	Size        int           `mapstructure:"size"`
	Min         int           `mapstructure:"min"`
	Reserve     int           `mapstructure:"reserve"`
	ReserveWait time.Duration `mapstructure:"reserve_wait"`
	Wait        time.Duration `mapstructure:"wait"`
	Idle        time.Duration `mapstructure:"idle"`     // 0: never
	Lifetime    time.Duration `mapstructure:"lifetime"` // 0: no limit
	Connect     time.Duration `mapstructure:"connect"`

	MaxDatabaseConnections int `mapstructure:"max_database_connections"` // of each; 0: no limit
	MaxUserConnections     int `mapstructure:"max_user_connections"`     // of each; 0: no limit
}

type replicationConfig struct {
	MaxConnections int `mapstructure:"max_connections"`
}

// tcpConfig has PgBouncer's names.
type tcpConfig struct {
	Keepalive   bool          `mapstructure:"keepalive"`
	KeepIdle    time.Duration `mapstructure:"keepidle"`     // 0: the kernel's
	KeepIntvl   time.Duration `mapstructure:"keepintvl"`    // 0: the kernel's
	KeepCnt     int           `mapstructure:"keepcnt"`      // 0: the kernel's
	UserTimeout time.Duration `mapstructure:"user_timeout"` // 0: the kernel's
}

type engineConfig struct {
	Loops  int    `mapstructure:"loops"`  // 0: one per two processors
	Kernel string `mapstructure:"kernel"` // auto, epoll or io_uring
}

// kernel is the one by which loops hear of their connections.
func (c engineConfig) kernel() reactor.Kernel {
	if c.Kernel == "auto" {
		return reactor.Epoll
	}
	return reactor.Kernel(c.Kernel)
}

type logConfig struct {
	Level  slog.Level `mapstructure:"level"`
	Format string     `mapstructure:"format"` // text or json

	Connections    bool `mapstructure:"connections"`
	Disconnections bool `mapstructure:"disconnections"`
	PoolerErrors   bool `mapstructure:"pooler_errors"`
	Stats          bool `mapstructure:"stats"`
}

type testConfig struct {
	IgnorePositions bool `mapstructure:"ignore_positions"`
}

// defaults returns the default configuration, which listens on loopback.
func defaults() config { return defaultsFor("") }

// defaultsFor returns the default configuration with its ports on host. An empty host means loopback.
func defaultsFor(host string) config {
	host = cmp.Or(host, "127.0.0.1")
	return config{
		Listen: host + ":6432",
		HTTP:   host + ":9432", UnixSocket: unixSocketConfig{Mode: 0o777},
		Auth: authDefaults(), TLS: tlsConfig{Mode: "auto"}, Servers: serversConfig{TLS: "prefer"},
		DNS:     dnsConfig{Refresh: 15 * time.Second},
		Monitor: monitorConfig{User: "postgres", Database: "postgres", Interval: 250 * time.Millisecond, Timeout: 2 * time.Second, WALStream: true},
		Pool:    poolConfig{Size: 20, ReserveWait: 5 * time.Second, Wait: 120 * time.Second, Idle: 10 * time.Minute, Lifetime: time.Hour, Connect: 5 * time.Second},
		Reads: readsConfig{
			Consistency: route.LevelAuto, Optimistic: true, Staleness: time.Second, Wait: autoWait,
			MaxLag: 10 * time.Second, MaxLagBytes: 16 << 20, Prefer: "weight", SlowStart: 30 * time.Second, ReturnAfter: 10 * time.Second, Silence: 10 * time.Second,
		},
		Replication: replicationConfig{MaxConnections: 10},
		Console:     consoleConfig{Database: "lsnproxy"},
		Cluster:     clusterDefaults(), Failover: failoverDefaults(),
		TCP:                   tcpConfig{Keepalive: true, KeepIdle: time.Minute, KeepIntvl: 10 * time.Second, KeepCnt: 3},
		Engine:                engineConfig{Kernel: "auto"},
		LeaderWait:            10 * time.Second,
		LoginTimeout:          60 * time.Second,
		MaxPreparedStatements: 200,
		Log:                   logConfig{Level: slog.LevelInfo, Format: "text", PoolerErrors: true},
		ShutdownGrace:         10 * time.Second,
	}
}
