package config

import (
	"net"
	"strconv"
	"syscall"
	"time"

	"github.com/lsnproxy/lsnproxy/admin"
)

// PgBouncerConsole is the database name under which the console imitates PgBouncer's.
const PgBouncerConsole = "pgbouncer"

// ConfiguredNames returns the names of the entries in databases and in users.
func (c *Config) ConfiguredNames() (databases, users []string) {
	for _, d := range c.Databases {
		databases = append(databases, d.Name)
	}
	for _, u := range c.Users {
		users = append(users, u.Name)
	}
	return databases, users
}

// PgBouncerLimits returns the result of PoolFor for the PgBouncer-compatible console. The
// connection and client limits are the database's, or the user's if database is empty.
func (c *Config) PgBouncerLimits(database, user string) admin.Limits {
	p, clientsOfDatabase, clientsOfUser := c.PoolFor(database, user)
	l := admin.Limits{Port: admin.Null, Host: admin.Null, DBName: c.serverDatabaseName(database), Size: p.Size, Min: p.Min, Reserve: p.Reserve, Lifetime: p.Lifetime, Mode: p.Mode.String()}
	if database != "" {
		l.MaxConnections, l.MaxClients = p.MaxDatabaseConnections, clientsOfDatabase
	} else {
		l.MaxConnections, l.MaxClients = p.MaxUserConnections, clientsOfUser
	}
	return l
}

// SettingsAsPgBouncer returns the settings that have a PgBouncer counterpart, with PgBouncer's
// names and units.
func (c *Config) SettingsAsPgBouncer() (all []admin.Setting) {
	add := func(key string, value, defaults int) {
		all = append(all, admin.Setting{Key: key, Value: strconv.Itoa(value), Default: strconv.Itoa(defaults)})
	}
	seconds := func(d time.Duration) int { return int(d.Seconds()) }
	clients := c.MaxClients
	if clients == 0 { // limited only by the number of file descriptors
		var files syscall.Rlimit
		_ = syscall.Getrlimit(syscall.RLIMIT_NOFILE, &files)
		clients = int(files.Cur)
	}
	host, port, _ := net.SplitHostPort(c.Listen)
	mode := c.Pool.Mode.String()
	all = append(all, admin.Setting{Key: "listen_addr", Value: host}, admin.Setting{Key: "listen_port", Value: port, Default: "6432"},
		admin.Setting{Key: "pool_mode", Value: mode, Default: "session"})
	add("max_client_conn", clients, 100)
	add("default_pool_size", c.Pool.Size, 20)
	add("min_pool_size", c.Pool.Min, 0)
	add("reserve_pool_size", c.Pool.Reserve, 0)
	add("reserve_pool_timeout", seconds(c.Pool.ReserveWait), 5)
	add("max_db_connections", c.Pool.MaxDatabaseConnections, 0)
	add("max_user_connections", c.Pool.MaxUserConnections, 0)
	add("max_db_client_connections", c.MaxDatabaseClients, 0)
	add("max_user_client_connections", c.MaxUserClients, 0)
	add("max_prepared_statements", c.MaxPreparedStatements, 200)
	add("query_wait_timeout", seconds(c.Pool.Wait), 120)
	add("server_idle_timeout", seconds(c.Pool.Idle), 600)
	add("server_lifetime", seconds(c.Pool.Lifetime), 3600)
	add("server_connect_timeout", seconds(c.Pool.Connect), 15)
	add("client_login_timeout", seconds(c.LoginTimeout), 60)
	addTimeout := func(key string, d time.Duration) { // with a fraction, because 0 would mean that the timeout is off
		all = append(all, admin.Setting{Key: key, Value: strconv.FormatFloat(d.Seconds(), 'f', -1, 64), Default: "0"})
	}
	addTimeout("query_timeout", c.QueryTimeout)
	addTimeout("idle_transaction_timeout", c.IdleTransactionTimeout)
	addTimeout("client_idle_timeout", c.ClientIdleTimeout)
	for i := range all {
		all[i].Changes = WhenApplied[PgBouncerMapping(all[i].Key).Key]
	}
	return all
}
