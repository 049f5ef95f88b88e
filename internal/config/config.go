package config

import (
	"cmp"
	"log/slog"
	"time"

	"github.com/lsnproxy/lsnproxy/reactor"
	"github.com/lsnproxy/lsnproxy/route"
	"github.com/lsnproxy/lsnproxy/session"
)

// Config is the configuration as its users write it. The packages below never
// see it: startProxy turns it into their options. Keys, units, defaults and
// reasons are explained in configs/lsnproxy.yaml.
type Config struct {
	Listen string   `mapstructure:"listen"`
	HTTP   string   `mapstructure:"http"` // "": none
	Nodes  []string `mapstructure:"nodes"`

	UnixSocket UnixSocket `mapstructure:"unix_socket"`

	HTTPToken         string `mapstructure:"http_token"` // "": no commands from other hosts
	HTTPTokenFile     string `mapstructure:"http_token_file"`
	HTTPTokenRequired bool   `mapstructure:"http_token_required"` // from loopback too
	HTTPTLS           bool   `mapstructure:"http_tls"`

	Auth    Auth    `mapstructure:"auth"`
	TLS     TLS     `mapstructure:"tls"`
	Servers Servers `mapstructure:"servers"`

	DNS       DNS        `mapstructure:"dns"`
	Monitor   Monitor    `mapstructure:"monitor"`
	Users     []User     `mapstructure:"users"`
	Databases []Database `mapstructure:"databases"`
	Pool      Pool       `mapstructure:"pool"`
	Reads     Reads      `mapstructure:"reads"`

	Replication Replication `mapstructure:"replication"`
	Console     Console     `mapstructure:"console"`
	Cluster     Cluster     `mapstructure:"cluster"`
	Failover    Failover    `mapstructure:"failover"`

	TCP TCP `mapstructure:"tcp"`

	LeaderWait            time.Duration `mapstructure:"leader_wait"`
	LoginTimeout          time.Duration `mapstructure:"login_timeout"`
	MaxClients            int           `mapstructure:"max_clients"`          // 0: no limit
	MaxDatabaseClients    int           `mapstructure:"max_database_clients"` // of each; 0: no limit
	MaxUserClients        int           `mapstructure:"max_user_clients"`     // of each; 0: no limit
	MaxPreparedStatements int           `mapstructure:"max_prepared_statements"`

	ApplicationNameAddHost bool `mapstructure:"application_name_add_host"`

	Engine        Engine        `mapstructure:"engine"`
	Log           Log           `mapstructure:"log"`
	ShutdownGrace time.Duration `mapstructure:"shutdown_grace"`
	Test          Testing       `mapstructure:"test"`
}

type Monitor struct {
	User         string        `mapstructure:"user"`
	Password     string        `mapstructure:"password"`
	PasswordFile string        `mapstructure:"password_file"`
	Database     string        `mapstructure:"database"`
	Interval     time.Duration `mapstructure:"interval"`
	Timeout      time.Duration `mapstructure:"timeout"`
	Memory       string        `mapstructure:"memory"` // a file; "": none
	WALStream    bool          `mapstructure:"wal_stream"`
}

type User struct {
	Name         string `mapstructure:"name"`
	Password     string `mapstructure:"password"`
	PasswordFile string `mapstructure:"password_file"`

	Certificates []string `mapstructure:"certificates"` // names in them, beside the user's own
	SystemUsers  []string `mapstructure:"system_users"` // beside the one of the same name, by a Unix socket

	Pool           PoolOverride  `mapstructure:"pool"`
	Reads          ReadsOverride `mapstructure:"reads"`
	MaxConnections *int          `mapstructure:"max_connections"`
	MaxClients     *int          `mapstructure:"max_clients"`
}

type Database struct {
	Name   string `mapstructure:"name"`   // or anyDatabase
	DBName string `mapstructure:"dbname"` // on the servers; empty: the same

	User         string `mapstructure:"user"` // that server connections log in as; empty: the client's
	Password     string `mapstructure:"password"`
	PasswordFile string `mapstructure:"password_file"`

	ReadOnly        bool  `mapstructure:"read_only"`
	ListedUsersOnly *bool `mapstructure:"listed_users_only"`

	Pool           PoolOverride  `mapstructure:"pool"`
	Reads          ReadsOverride `mapstructure:"reads"`
	MaxConnections *int          `mapstructure:"max_connections"`
	MaxClients     *int          `mapstructure:"max_clients"`
}

type Pool struct {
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

type Replication struct {
	MaxConnections int `mapstructure:"max_connections"`
}

// TCP has PgBouncer's names.
type TCP struct {
	Keepalive   bool          `mapstructure:"keepalive"`
	KeepIdle    time.Duration `mapstructure:"keepidle"`     // 0: the kernel's
	KeepIntvl   time.Duration `mapstructure:"keepintvl"`    // 0: the kernel's
	KeepCnt     int           `mapstructure:"keepcnt"`      // 0: the kernel's
	UserTimeout time.Duration `mapstructure:"user_timeout"` // 0: the kernel's
}

type Engine struct {
	Loops  int    `mapstructure:"loops"`  // 0: one per two processors
	Kernel string `mapstructure:"kernel"` // auto, epoll or io_uring
}

// ReactorKernel is the one by which loops hear of their connections.
func (c Engine) ReactorKernel() reactor.Kernel {
	if c.Kernel == "auto" {
		return reactor.Epoll
	}
	return reactor.Kernel(c.Kernel)
}

type Log struct {
	Level  slog.Level `mapstructure:"level"`
	Format string     `mapstructure:"format"` // text or json

	Connections    bool `mapstructure:"connections"`
	Disconnections bool `mapstructure:"disconnections"`
	PoolerErrors   bool `mapstructure:"pooler_errors"`
	Stats          bool `mapstructure:"stats"`
}

type Testing struct {
	IgnorePositions bool `mapstructure:"ignore_positions"`
}

// Defaults returns the default configuration, which listens on loopback.
func Defaults() Config { return DefaultsFor("") }

// DefaultsFor returns the default configuration with its ports on host. An empty host means loopback.
func DefaultsFor(host string) Config {
	host = cmp.Or(host, "127.0.0.1")
	return Config{
		Listen: host + ":6432",
		HTTP:   host + ":9432", UnixSocket: UnixSocket{Mode: 0o777},
		Auth: authDefaults(), TLS: TLS{Mode: "auto"}, Servers: Servers{TLS: "prefer"},
		DNS:     DNS{Refresh: 15 * time.Second},
		Monitor: Monitor{User: "postgres", Database: "postgres", Interval: 250 * time.Millisecond, Timeout: 2 * time.Second, WALStream: true},
		Pool:    Pool{Size: 20, ReserveWait: 5 * time.Second, Wait: 120 * time.Second, Idle: 10 * time.Minute, Lifetime: time.Hour, Connect: 5 * time.Second},
		Reads: Reads{
			Consistency: route.LevelAuto, Optimistic: true, Staleness: time.Second, Wait: autoWait,
			MaxLag: 10 * time.Second, MaxLagBytes: 16 << 20, Prefer: "weight", SlowStart: 30 * time.Second, ReturnAfter: 10 * time.Second, Silence: 10 * time.Second,
		},
		Replication: Replication{MaxConnections: 10},
		Console:     Console{Database: "lsnproxy"},
		Cluster:     clusterDefaults(), Failover: failoverDefaults(),
		TCP:                   TCP{Keepalive: true, KeepIdle: time.Minute, KeepIntvl: 10 * time.Second, KeepCnt: 3},
		Engine:                Engine{Kernel: "auto"},
		LeaderWait:            10 * time.Second,
		LoginTimeout:          60 * time.Second,
		MaxPreparedStatements: 200,
		Log:                   Log{Level: slog.LevelInfo, Format: "text", PoolerErrors: true},
		ShutdownGrace:         10 * time.Second,
	}
}

func (c TCP) KeepaliveOptions() reactor.Keepalive {
	return reactor.Keepalive{On: c.Keepalive, Idle: c.KeepIdle, Interval: c.KeepIntvl, Count: c.KeepCnt, UserTimeout: c.UserTimeout}
}
