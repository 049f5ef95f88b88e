package config

import (
	"cmp"
	"log/slog"
	"time"

	"github.com/lsnproxy/lsnproxy/internal/placement"
	"github.com/lsnproxy/lsnproxy/reactor"
	"github.com/lsnproxy/lsnproxy/session"
)

// Config is the configuration as users write it. The proxy converts it to the options of the other
// packages, which do not import this one. configs/lsnproxy.yaml documents the keys, units and
// defaults.
type Config struct {
	Listen string   `mapstructure:"listen"`
	HTTP   string   `mapstructure:"http"` // empty disables HTTP
	Nodes  []string `mapstructure:"nodes"`

	ListenReadOnly string        `mapstructure:"listen_read_only"` // empty disables the read-only endpoint
	ProxyProtocol  ProxyProtocol `mapstructure:"proxy_protocol"`
	UnixSocket     UnixSocket    `mapstructure:"unix_socket"`

	HTTPToken         string `mapstructure:"http_token"` // if empty, commands from other hosts are refused
	HTTPTokenFile     string `mapstructure:"http_token_file"`
	HTTPTokenRequired bool   `mapstructure:"http_token_required"` // require the token from loopback too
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
	CancelPeers []string    `mapstructure:"cancel_peers"`

	TCP TCP `mapstructure:"tcp"`

	LeaderWait            time.Duration `mapstructure:"leader_wait"`
	LoginTimeout          time.Duration `mapstructure:"login_timeout"`
	MaxClients            int           `mapstructure:"max_clients"`          // 0 means no limit
	MaxDatabaseClients    int           `mapstructure:"max_database_clients"` // per database; 0 means no limit
	MaxUserClients        int           `mapstructure:"max_user_clients"`     // per user; 0 means no limit
	MaxPreparedStatements int           `mapstructure:"max_prepared_statements"`

	QueryTimeout           time.Duration `mapstructure:"query_timeout"`            // 0 means no limit
	IdleTransactionTimeout time.Duration `mapstructure:"idle_transaction_timeout"` // 0 means no limit
	ClientIdleTimeout      time.Duration `mapstructure:"client_idle_timeout"`      // 0 means no limit

	ApplicationNameAddHost bool `mapstructure:"application_name_add_host"`

	Engine        Engine        `mapstructure:"engine"`
	Log           Log           `mapstructure:"log"`
	ShutdownGrace time.Duration `mapstructure:"shutdown_grace"`
	TakeOver      TakeOver      `mapstructure:"take_over"`
	Test          Testing       `mapstructure:"test"`
}

// TakeOver limits how long the old process of a take-over serves the clients that cannot move.
type TakeOver struct {
	KeepClients     time.Duration `mapstructure:"keep_clients"`
	KeepIdleClients time.Duration `mapstructure:"keep_idle_clients"` // 0 means no separate limit
}

type Monitor struct {
	User         string        `mapstructure:"user"`
	Password     string        `mapstructure:"password"`
	PasswordFile string        `mapstructure:"password_file"`
	Database     string        `mapstructure:"database"`
	Interval     time.Duration `mapstructure:"interval"`
	Timeout      time.Duration `mapstructure:"timeout"`
	Memory       string        `mapstructure:"memory"` // file that stores the newest timeline; optional
	WALStream    bool          `mapstructure:"wal_stream"`
}

type User struct {
	Name         string `mapstructure:"name"`
	Password     string `mapstructure:"password"`
	PasswordFile string `mapstructure:"password_file"`

	Certificates []string `mapstructure:"certificates"` // other certificate names that may log in as this user
	// other operating system users that may log in as this user by peer authentication
	SystemUsers []string `mapstructure:"system_users"`

	Pool           PoolOverride  `mapstructure:"pool"`
	Reads          ReadsOverride `mapstructure:"reads"`
	MaxConnections *int          `mapstructure:"max_connections"`
	MaxClients     *int          `mapstructure:"max_clients"`

	QueryTimeout           *time.Duration `mapstructure:"query_timeout"`
	IdleTransactionTimeout *time.Duration `mapstructure:"idle_transaction_timeout"`
	ClientIdleTimeout      *time.Duration `mapstructure:"client_idle_timeout"`
}

type Database struct {
	Name   string `mapstructure:"name"`   // the name that clients use, or anyDatabase
	DBName string `mapstructure:"dbname"` // the name on the servers; empty means Name

	User         string `mapstructure:"user"` // role of all server connections; empty means the client's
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
	Idle        time.Duration `mapstructure:"idle"`     // 0 means no idle timeout
	Lifetime    time.Duration `mapstructure:"lifetime"` // 0 means no limit
	Connect     time.Duration `mapstructure:"connect"`

	MaxDatabaseConnections int `mapstructure:"max_database_connections"` // per database; 0 means no limit
	MaxUserConnections     int `mapstructure:"max_user_connections"`     // per user; 0 means no limit

	FallbackShare int `mapstructure:"fallback_share"` // percentage of the leader's connections for reads that fall back
}

type Replication struct {
	MaxConnections int `mapstructure:"max_connections"`
}

// TCP is the tcp section. Its keys are named after PgBouncer's tcp_* settings.
type TCP struct {
	Keepalive   bool          `mapstructure:"keepalive"`
	KeepIdle    time.Duration `mapstructure:"keepidle"`     // 0 means the kernel's default
	KeepIntvl   time.Duration `mapstructure:"keepintvl"`    // 0 means the kernel's default
	KeepCnt     int           `mapstructure:"keepcnt"`      // 0 means the kernel's default
	UserTimeout time.Duration `mapstructure:"user_timeout"` // 0 means the kernel's default
}

type Engine struct {
	Loops  int    `mapstructure:"loops"`  // 0 means one event loop per two CPUs
	Kernel string `mapstructure:"kernel"` // auto, epoll or io_uring; all run epoll
}

// ReactorKernel returns the kernel interface that the configuration asks for. auto selects epoll.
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

	SlowQueries time.Duration `mapstructure:"slow_queries"`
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
		Pool:    Pool{Size: 20, FallbackShare: 75, ReserveWait: 5 * time.Second, Wait: 120 * time.Second, Idle: 10 * time.Minute, Lifetime: time.Hour, Connect: 5 * time.Second},
		Reads: Reads{
			Consistency: placement.LevelAuto, Optimistic: true, Staleness: time.Second, Wait: autoWait,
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
		TakeOver:              TakeOver{KeepClients: 70 * time.Minute, KeepIdleClients: 5 * time.Minute},
	}
}

func (c TCP) KeepaliveOptions() reactor.Keepalive {
	return reactor.Keepalive{On: c.Keepalive, Idle: c.KeepIdle, Interval: c.KeepIntvl, Count: c.KeepCnt, UserTimeout: c.UserTimeout}
}
