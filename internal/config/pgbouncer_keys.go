package config

import (
	"fmt"
	"strconv"
	"strings"
	"time"
)

// otherPgBouncerKeys maps further PgBouncer settings to their lsnproxy keys. These settings are not
// in PgBouncerSettings, because they need more than a conversion of the value.
var otherPgBouncerKeys = map[string]string{
	"listen_addr": "listen", "listen_port": "listen", "auth_file": "auth.file", "auth_hba_file": "auth.rules",
	"admin_users": "console.users", "stats_users": "console.watchers",
	"unix_socket_dir": "unix_socket.dir", "unix_socket_group": "unix_socket.group",
	"auth_type": "auth.method", "auth_query": "auth.lookup", "auth_user": "monitor.user", "auth_dbname": "monitor.database",
	"client_tls_sslmode": "tls.mode", "client_tls_cert_file": "tls.cert_file", "client_tls_key_file": "tls.key_file", "client_tls_ca_file": "tls.client_ca_file",
	"server_tls_sslmode": "servers.tls", "server_tls_cert_file": "servers.cert_file", "server_tls_key_file": "servers.key_file", "server_tls_ca_file": "servers.ca_file",
}

// keyForPgBouncerSetting returns the lsnproxy key for a PgBouncer setting, or "" if there is none.
func keyForPgBouncerSetting(name string) string {
	for _, s := range PgBouncerSettings {
		if s.Name == name {
			return s.Key
		}
	}
	return otherPgBouncerKeys[name]
}

// pgBouncerHint returns a hint for an unknown key that is the name of a PgBouncer setting, or ""
// for any other key.
func pgBouncerHint(key string) string {
	section, name := "", key
	if i := strings.LastIndexByte(key, '.'); i >= 0 {
		section, name = key[:i+1], key[i+1:]
	}
	to := keyForPgBouncerSetting(name)
	if strings.HasSuffix(section, "[].") { // the key is in a databases or users entry
		if to = PgBouncerParameters[name].Key; to != "" {
			to = section + to
		}
	}
	switch {
	case to != "" && to != name:
		return "; PgBouncer's " + name + " is " + to
	case to == "" && PgBouncerNotes[name] != "" && strings.Contains(name, "_"):
		return "; PgBouncer's " + name + " has no equivalent: " + PgBouncerNotes[name]
	}
	return ""
}

// PgBouncerMapping returns the entry of PgBouncerSettings for a setting, or the zero KeyMapping if
// there is none.
func PgBouncerMapping(name string) KeyMapping {
	for _, s := range PgBouncerSettings {
		if s.Name == name {
			return s.KeyMapping
		}
	}
	return KeyMapping{}
}

// KeyMapping gives the lsnproxy key for a PgBouncer setting and the function that converts its
// value.
type KeyMapping struct {
	Key     string
	Convert func(string) (any, error)
}

// PgBouncerParameters maps the parameters of entries in PgBouncer's [databases] and [users]
// sections to keys.
var PgBouncerParameters = map[string]KeyMapping{
	"pool_size":                   {"pool.size", convertPositive},
	"min_pool_size":               {"pool.min", convertNonNegative},
	"reserve_pool":                {"pool.reserve", convertNonNegative},
	"reserve_pool_size":           {"pool.reserve", convertNonNegative},
	"pool_mode":                   {"pool.mode", convertPoolMode},
	"query_wait_timeout":          {"pool.wait", convertTimeout},
	"server_lifetime":             {"pool.lifetime", convertLifetime},
	"max_db_connections":          {"max_connections", convertNonNegative},
	"max_db_client_connections":   {"max_clients", convertNonNegative},
	"max_user_connections":        {"max_connections", convertNonNegative},
	"max_user_client_connections": {"max_clients", convertNonNegative},
	"query_timeout":               {"query_timeout", convertUserTimeout},
	"idle_transaction_timeout":    {"idle_transaction_timeout", convertUserTimeout},
	"client_idle_timeout":         {"client_idle_timeout", convertUserTimeout},
}

// PgBouncerSettings lists the settings of the [pgbouncer] section that each convert to one key.
var PgBouncerSettings = []struct {
	Name, Default string // Default is PgBouncer's default; empty if lsnproxy's default is used
	KeyMapping
}{
	{"pool_mode", "session", KeyMapping{"pool.mode", convertPoolMode}},
	{"default_pool_size", "", KeyMapping{"pool.size", convertPositive}},
	{"min_pool_size", "", KeyMapping{"pool.min", convertNonNegative}},
	{"reserve_pool_size", "", KeyMapping{"pool.reserve", convertNonNegative}},
	{"reserve_pool_timeout", "", KeyMapping{"pool.reserve_wait", convertSeconds}},
	{"max_db_connections", "", KeyMapping{"pool.max_database_connections", convertNonNegative}},
	{"max_user_connections", "", KeyMapping{"pool.max_user_connections", convertNonNegative}},
	{"query_wait_timeout", "", KeyMapping{"pool.wait", convertTimeout}},
	{"server_idle_timeout", "", KeyMapping{"pool.idle", convertSeconds}},
	{"server_lifetime", "", KeyMapping{"pool.lifetime", convertLifetime}},
	{"server_connect_timeout", "15", KeyMapping{"pool.connect", convertTimeout}},
	{"max_client_conn", "100", KeyMapping{"max_clients", convertPositive}},
	{"max_db_client_connections", "", KeyMapping{"max_database_clients", convertNonNegative}},
	{"max_user_client_connections", "", KeyMapping{"max_user_clients", convertNonNegative}},
	{"max_prepared_statements", "", KeyMapping{"max_prepared_statements", convertStatementLimit}},
	{"client_login_timeout", "", KeyMapping{"login_timeout", convertTimeout}},
	{"query_timeout", "", KeyMapping{"query_timeout", convertSeconds}},
	{"idle_transaction_timeout", "", KeyMapping{"idle_transaction_timeout", convertSeconds}},
	{"client_idle_timeout", "", KeyMapping{"client_idle_timeout", convertSeconds}},
	{"dns_max_ttl", "", KeyMapping{"dns.refresh", convertRefreshInterval}},
	{"unix_socket_mode", "", KeyMapping{"unix_socket.mode", convertFileMode}},
	{"application_name_add_host", "", KeyMapping{"application_name_add_host", convertBool}},
	{"log_connections", "1", KeyMapping{"log.connections", convertBool}},
	{"log_disconnections", "1", KeyMapping{"log.disconnections", convertBool}},
	{"log_pooler_errors", "", KeyMapping{"log.pooler_errors", convertBool}},
	{"log_stats", "1", KeyMapping{"log.stats", convertBool}},
	{"tcp_keepalive", "", KeyMapping{"tcp.keepalive", convertBool}},
	{"tcp_keepidle", "", KeyMapping{"tcp.keepidle", convertSeconds}},
	{"tcp_keepintvl", "", KeyMapping{"tcp.keepintvl", convertSeconds}},
	{"tcp_keepcnt", "", KeyMapping{"tcp.keepcnt", convertNonNegative}},
	{"tcp_user_timeout", "", KeyMapping{"tcp.user_timeout", convertMilliseconds}},
}

// PgBouncerNotes lists the settings and parameters that have no counterpart and no effect on who can
// log in or write. The value is the note for the user; an empty one means that none is needed.
var PgBouncerNotes = map[string]string{
	"client_encoding":      "use ALTER DATABASE ... SET",
	"datestyle":            "use ALTER DATABASE ... SET",
	"timezone":             "use ALTER DATABASE ... SET",
	"application_name":     "the servers see each client's own application_name",
	"load_balance_hosts":   "reads go to all followers by reads.weights, writes to the leader",
	"transaction_timeout":  "use transaction_timeout on the servers (PostgreSQL 17 and later)",
	"logfile":              "the log goes to standard error",
	"syslog":               "the log goes to standard error",
	"pidfile":              "the process stays in the foreground",
	"user":                 "start lsnproxy as this operating system user",
	"verbose":              "use log.level",
	"resolv_conf":          "lsnproxy uses the system's resolver configuration",
	"login_notify_message": "lsnproxy sends no message at login",
	"max_packet_size":      "lsnproxy applies PostgreSQL's limit",
	"client_tls_ciphers":   fixedCiphers,
	"client_tls13_ciphers": fixedCiphers,
	"client_tls_dheparams": fixedCiphers,
	"client_tls_ecdhcurve": fixedCiphers,
	"server_tls_ciphers":   fixedCiphers,
	"server_tls13_ciphers": fixedCiphers,

	// A client can set the same parameters with SET after it has logged in.
	"ignore_startup_parameters": "", "track_extra_parameters": "",
	// These settings apply only to hba lines and methods that "lsnproxy convert" refuses.
	"auth_ident_file": "", "auth_ldap_options": "",
	// These tune PgBouncer's implementation.
	"autodb_idle_timeout": "", "cancel_wait_timeout": "", "conffile": "", "dns_nxdomain_ttl": "", "dns_zone_check_period": "",
	"job_name": "", "listen_backlog": "", "peer_id": "", "pkt_buf": "", "pool_idle_timeout": "", "query_wait_notify": "",
	"sbuf_loopcnt": "", "scram_iterations": "", "server_check_delay": "", "server_fast_close": "", "server_login_retry": "",
	"server_reset_query_always": "", "server_round_robin": "", "service_name": "", "so_reuseport": "", "stats_period": "",
	"suspend_timeout": "", "syslog_facility": "", "syslog_ident": "", "tcp_defer_accept": "", "tcp_socket_buffer": "",
}

const fixedCiphers = "lsnproxy uses the default cipher suites and curves of Go's TLS library"

// HarmlessError reports a valid PgBouncer value that lsnproxy has no counterpart for, and that does
// not affect who can log in or write.
type HarmlessError string

func (e HarmlessError) Error() string { return string(e) }

func convertNonNegative(text string) (any, error) {
	n, err := ParsePgBouncerInt(text)
	if err == nil && n < 0 {
		err = fmt.Errorf("must be at least 0, not %d", n)
	}
	return n, err
}

func convertPositive(text string) (any, error) {
	n, err := ParsePgBouncerInt(text)
	if err == nil && n < 1 {
		err = fmt.Errorf("must be at least 1, not %d", n)
	}
	return n, err
}

func convertStatementLimit(text string) (any, error) {
	n, err := convertNonNegative(text)
	if err == nil && n == 0 {
		err = HarmlessError("lsnproxy always supports prepared statements")
	}
	return n, err
}

// convertFileMode converts a file mode. Like any number in PgBouncer, the mode is octal only with a
// leading 0.
func convertFileMode(text string) (any, error) {
	n, err := ParsePgBouncerInt(text)
	return FileMode(n & 0o777).String(), err
}

func convertRefreshInterval(text string) (any, error) {
	d, err := convertSeconds(text)
	if d == "0s" {
		return "1s", nil // PgBouncer resolves the name for every connection
	}
	return d, err
}

// ParsePgBouncerInt reads an integer as PgBouncer does, by C's rules: 0x20 and 040 are 32.
func ParsePgBouncerInt(text string) (int, error) {
	n, err := strconv.ParseInt(strings.ReplaceAll(text, "_", "?"), 0, 32)
	if err != nil {
		return 0, fmt.Errorf("want an integer, not %q", text)
	}
	return int(n), nil
}

func convertPoolMode(text string) (any, error) {
	switch mode := strings.ToLower(text); mode {
	case "session", "transaction", "statement":
		return mode, nil
	}
	return nil, fmt.Errorf("want session, transaction or statement, not %q", text)
}

func convertBool(text string) (any, error) {
	n, err := ParsePgBouncerInt(text)
	return n != 0, err
}

// convertSeconds converts a number of seconds, which may have a fraction, to a duration string.
func convertSeconds(text string) (any, error) {
	d, err := time.ParseDuration(text + "s")
	if _, isNumber := strconv.ParseFloat(text, 64); err != nil || isNumber != nil || d < 0 {
		return nil, fmt.Errorf("want a time in seconds, not %q", text)
	}
	return d.String(), nil
}

func convertMilliseconds(text string) (any, error) {
	n, err := ParsePgBouncerInt(text)
	return (time.Duration(n) * time.Millisecond).String(), err
}

// convertTimeout converts a timeout in seconds. PgBouncer's 0, which means no timeout, becomes one
// year.
func convertTimeout(text string) (any, error) {
	d, err := convertSeconds(text)
	if d == "0s" {
		d = "8760h"
	}
	return d, err
}

// convertLifetime converts server_lifetime. PgBouncer's 0, which means that a connection is used
// once, has no equivalent.
func convertLifetime(text string) (any, error) {
	d, err := convertSeconds(text)
	if d == "0s" {
		return nil, HarmlessError("lsnproxy reuses connections; set a short pool.lifetime to close them early")
	}
	return d, err
}
