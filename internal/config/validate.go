package config

import (
	"fmt"
	"log/slog"
	"net"
	"os"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/lsnproxy/lsnproxy/failover"
	"github.com/lsnproxy/lsnproxy/internal/auth"
	"github.com/lsnproxy/lsnproxy/session"
)

// Validate adds a problem for each invalid value.
func (c *Config) Validate(problems *Problems) {
	address := func(key, value string, least int) {
		if err := CheckAddress(value, least); err != nil {
			problems.add(key, "%v", err)
		}
	}
	address("listen", c.Listen, 0)
	c.checkEndpoints(problems)
	c.UnixSocket.check(problems)
	if c.HTTP != "" {
		address("http", c.HTTP, 0)
	}
	if n := len(c.Nodes); n > session.MaxNodes {
		problems.add("nodes", "%d servers are listed; the maximum is %d", n, session.MaxNodes)
	}
	for i, n := range c.Nodes {
		key := fmt.Sprintf("nodes[%d]", i)
		if !IsSRVName(n) {
			address(key, n, 1)
		}
		if slices.Contains(c.Nodes[:i], n) {
			problems.add(key, "%s is listed twice", n)
		}
	}
	c.checkLogins(problems)
	c.checkAuth(problems)
	c.checkTLS(problems)
	c.checkCluster(problems)
	c.checkCancelPeers(problems)
	c.checkFailover(problems)
	c.checkConsole(problems)

	positive := func(key string, d time.Duration) {
		if d <= 0 {
			problems.add(key, "must be greater than 0, not %v", d)
		}
	}
	notNegative := func(key string, d time.Duration) {
		if d < 0 {
			problems.add(key, "must not be negative: %v", d)
		}
	}
	least := func(key string, n, least int) {
		if n < least {
			problems.add(key, "must be at least %d, not %d", least, n)
		}
	}
	positive("dns.refresh", c.DNS.Refresh)
	positive("monitor.interval", c.Monitor.Interval)
	positive("monitor.timeout", c.Monitor.Timeout)
	c.checkPools(problems)
	positive("pool.connect", c.Pool.Connect)
	c.checkReads(problems)
	least("replication.max_connections", c.Replication.MaxConnections, 0)
	c.TCP.check(problems)
	notNegative("leader_wait", c.LeaderWait)
	positive("login_timeout", c.LoginTimeout)
	c.checkTimeouts(problems)
	least("max_clients", c.MaxClients, 0)
	least("max_prepared_statements", c.MaxPreparedStatements, 1)
	least("engine.loops", c.Engine.Loops, 0)
	if !slices.Contains([]string{"auto", "epoll", "io_uring"}, c.Engine.Kernel) {
		problems.add("engine.kernel", "want auto, epoll or io_uring, not %q", c.Engine.Kernel)
	}
	notNegative("log.slow_queries", c.Log.SlowQueries)
	notNegative("shutdown_grace", c.ShutdownGrace)
	notNegative("take_over.keep_clients", c.TakeOver.KeepClients)
	notNegative("take_over.keep_idle_clients", c.TakeOver.KeepIdleClients)
	if c.Log.Format != "text" && c.Log.Format != "json" {
		problems.add("log.format", "want a string or json, not %q", c.Log.Format)
	}
}

// check reports values that the kernel would reject (do_tcp_setsockopt in net/ipv4/tcp.c). The
// keepalive times are whole seconds, and the limits are MAX_TCP_KEEPIDLE, MAX_TCP_KEEPINTVL and
// MAX_TCP_KEEPCNT.
func (c TCP) check(problems *Problems) {
	const most = 32767 * time.Second
	for key, d := range map[string]time.Duration{"tcp.keepidle": c.KeepIdle, "tcp.keepintvl": c.KeepIntvl} {
		if d < 0 || d > most || d%time.Second != 0 {
			problems.add(key, "want whole seconds up to %v, not %v", most, d)
		}
	}
	if c.KeepCnt < 0 || c.KeepCnt > 127 {
		problems.add("tcp.keepcnt", "want a number up to 127, not %d", c.KeepCnt)
	}
	if d := c.UserTimeout; d < 0 || d > 24*24*time.Hour || d%time.Millisecond != 0 {
		problems.add("tcp.user_timeout", "want whole milliseconds up to 24 days, not %v", d)
	}
}

// CheckAddress validates an address of the form host:port. leastPort is the lowest valid port. It
// is 0 for a listen address, where an empty host means all addresses and port 0 means any free
// port. For other addresses the host is required and may be a Unix socket directory.
func CheckAddress(address string, leastPort int) error {
	host, port, err := net.SplitHostPort(address)
	if err != nil {
		return fmt.Errorf("want host:port, not %q", address)
	}
	if host == "" && leastPort > 0 {
		return fmt.Errorf("want host:port, not %q: the host is missing", address)
	}
	if unixSocket := leastPort > 0 && strings.HasPrefix(host, "/"); host != "" && !unixSocket && !IsHost(host) {
		return fmt.Errorf("want host:port, not %q: %q is neither a host name nor an IP address", address, host)
	}
	if n, err := strconv.Atoi(port); err != nil || n < leastPort || n > 65535 {
		return fmt.Errorf("want host:port, not %q: the port must be a number from %d to 65535", address, leastPort)
	}
	return nil
}

// CheckReachability reports loopback node addresses that are mixed with remote ones under
// failover.mode promote. A failover repoints followers to the new leader's address in nodes, and a
// loopback address means a different server on each host. Such a configuration works until the
// first failover, so the proxy starts with only a warning.
func (c *Config) CheckReachability(problems *Problems) {
	if c.Failover.Mode != failover.Promote || !slices.ContainsFunc(c.Nodes, func(n string) bool { return !IsLoopback(n) }) {
		return
	}
	for i, n := range c.Nodes {
		if IsLoopback(n) {
			problems.add(fmt.Sprintf("nodes[%d]", i), "with failover.mode promote, a failover would repoint servers on other hosts to %s, "+
				"which is a local address on their hosts: use an address at which they can reach this server", n)
		}
	}
}

func (c *Config) checkLogins(problems *Problems) {
	if c.Monitor.User == "" {
		problems.add("monitor.user", "must not be empty")
	}
	if c.Monitor.Database == "" {
		problems.add("monitor.database", "must not be empty")
	}
	for i, u := range c.Users {
		key := fmt.Sprintf("users[%d].name", i)
		if u.Name == "" {
			problems.add(key, "must not be empty")
		} else if slices.ContainsFunc(c.Users[:i], func(o User) bool { return o.Name == u.Name }) {
			problems.add(key, "%s is listed twice", u.Name)
		}
	}
	for i, d := range c.Databases {
		key := fmt.Sprintf("databases[%d].name", i)
		if d.Name == "" {
			problems.add(key, "must not be empty")
		} else if slices.ContainsFunc(c.Databases[:i], func(o Database) bool { return o.Name == d.Name }) {
			problems.add(key, "%s is listed twice", d.Name)
		}
	}
}

// readSecretFile sets the secret of the given key from its *_file key, if that names a file.
func readSecretFile(problems *Problems, key string, secret *string, file string) {
	switch {
	case file == "":
	case *secret != "":
		problems.add(key+"_file", "cannot be combined with %s", key[strings.LastIndexByte(key, '.')+1:])
	default:
		text, err := os.ReadFile(file)
		if err != nil {
			problems.add(key+"_file", "%v", err)
		}
		*secret = strings.TrimRight(string(text), "\r\n")
	}
}

// readPasswords loads the passwords, the cluster key and the HTTP token from their *_file keys.
func (c *Config) readPasswords(problems *Problems) {
	read := func(key string, password *string, file string) { readSecretFile(problems, key, password, file) }
	read("monitor.password", &c.Monitor.Password, c.Monitor.PasswordFile)
	if c.Monitor.Password == "" { // like PgBouncer, fall back to the password in userlist.txt
		secrets, _ := c.Auth.ReadSecrets() // checkAuth reports the error
		if v, err := auth.ParseVerifier(secrets[c.Monitor.User]); err == nil && v.Method() == auth.Password {
			c.Monitor.Password = secrets[c.Monitor.User]
		}
	}
	read("failover.password", &c.Failover.Password, c.Failover.PasswordFile)
	read("cluster.key", &c.Cluster.Key, c.Cluster.KeyFile)
	read("http_token", &c.HTTPToken, c.HTTPTokenFile)
	for i := range c.Users {
		u := &c.Users[i]
		read(fmt.Sprintf("users[%d].password", i), &u.Password, u.PasswordFile)
	}
	for i := range c.Databases {
		d := &c.Databases[i]
		read(fmt.Sprintf("databases[%d].password", i), &d.Password, d.PasswordFile)
	}
}

// Warnings returns messages about settings that are valid but unsafe or probably mistaken.
func (c *Config) Warnings() []string {
	all := c.authWarnings()
	if c.ListensBeyondLoopback() && c.TLS.Mode != "off" && len(c.TLS.KeyPairs()) == 0 {
		all = append(all, "tls.cert_file: no certificate is set, so clients cannot verify the proxy (sslmode=verify-full), "+
			"and cleartext passwords are not accepted from other hosts")
	}
	if c.HTTP != "" && !IsLoopback(c.HTTP) && c.HTTPToken != "" && !c.HTTPTLS {
		all = append(all, "http_token: the token is sent unencrypted; set http_tls")
	}
	if c.HTTPTokenFile != "" && c.HTTPToken == "" {
		all = append(all, "http_token_file: the file is empty, so there is no token")
	}
	all = append(all, c.proxyProtocolWarnings()...)
	all = append(all, c.clusterWarnings()...)
	all = append(all, placeholderWarnings(reflect.ValueOf(*c), "")...)
	all = append(all, misspelledEnvWarnings()...)
	if c.Test.IgnorePositions {
		all = append(all, "test.ignore_positions: reads may be stale; all consistency guarantees are disabled")
	}
	return all
}

// LogWarnings logs the results of CheckReachability and Warnings.
func (c *Config) LogWarnings(log *slog.Logger) {
	var problems Problems
	c.CheckReachability(&problems)
	for _, x := range problems.List {
		log.Warn(x.Error())
	}
	for _, w := range c.Warnings() {
		log.Warn(w)
	}
}

// IsLoopback reports whether only this machine can reach address.
func IsLoopback(address string) bool {
	if strings.HasPrefix(address, "/") {
		return true // a Unix socket
	}
	host, _, err := net.SplitHostPort(address)
	if err != nil {
		return false
	}
	ip := net.ParseIP(host)
	return host == "localhost" || ip != nil && ip.IsLoopback()
}
