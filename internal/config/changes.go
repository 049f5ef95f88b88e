package config

import (
	"maps"
	"reflect"
	"regexp"
	"slices"
	"strings"

	"github.com/lsnproxy/lsnproxy/admin"
)

// WhenApplied maps every key to the time at which a reloaded value takes effect: at once (from each
// client's next transaction), for new connections, or after a restart. A test checks that no key is
// missing.
var WhenApplied = indexByKey(map[string]string{
	admin.AtOnce: `nodes dns.refresh cancel_peers http_token http_token_file http_token_required
		monitor.interval monitor.timeout monitor.wal_stream
		users[].name users[].max_connections users[].max_clients
		databases[].name databases[].max_connections databases[].max_clients databases[].read_only
		pool.mode pool.size pool.min pool.reserve pool.reserve_wait pool.wait pool.idle pool.lifetime pool.connect
		pool.max_database_connections pool.max_user_connections pool.fallback_share
		reads.consistency reads.staleness reads.staleness_bytes reads.wait reads.fallback reads.no_follower reads.delivery reads.lost_write reads.optimistic reads.advise
		reads.level_wait.auto reads.level_wait.strong reads.level_wait.service reads.level_wait.session reads.level_wait.bounded reads.level_wait.eventual
		reads.max_lag reads.max_lag_bytes reads.prefer reads.weights[].node reads.weights[].weight reads.slow_start reads.return_after reads.silence
		failover.patroni[].node failover.patroni[].url failover.priorities[].node failover.priorities[].priority
		replication.max_connections console.users console.watchers
		query_timeout idle_transaction_timeout client_idle_timeout
		leader_wait max_clients max_database_clients max_user_clients max_prepared_statements
		log.level log.connections log.disconnections log.pooler_errors log.stats log.slow_queries shutdown_grace
		take_over.keep_clients take_over.keep_idle_clients`,
	admin.NewConnections: `auth.method auth.lookup auth.file auth.recheck auth.max_unproven
		auth.hba_file auth.ident_file auth.listed_users_only auth.listed_databases_only auth.password_without_tls
		auth.rules[].databases auth.rules[].users auth.rules[].addresses auth.rules[].tls auth.rules[].method auth.rules[].clientcert
		tls.mode tls.cert_file tls.key_file tls.client_ca_file tls.crl_file tls.clientcert tls.certificates[].cert_file tls.certificates[].key_file
		servers.tls servers.ca_file servers.cert_file servers.key_file servers.server_name
		monitor.user monitor.password monitor.password_file
		failover.user failover.password failover.password_file
		users[].password users[].password_file users[].certificates users[].system_users
		databases[].dbname databases[].user databases[].password databases[].password_file databases[].listed_users_only
		console.database proxy_protocol.from login_timeout application_name_add_host`,
	admin.Restart: `listen listen_read_only unix_socket.dir unix_socket.mode unix_socket.group http http_tls monitor.database monitor.memory
		cluster.id cluster.bind cluster.advertise cluster.join cluster.key cluster.key_file cluster.label cluster.data
		cluster.voters cluster.expect cluster.heartbeat cluster.election cluster.lease
		failover.mode failover.timeout failover.durability failover.max_lost_bytes failover.require_all_followers failover.drain
		failover.require_standby failover.limit.count failover.limit.window failover.limit.delay failover.hooks.fence_required
		failover.database failover.record failover.patroni_ca_file
		failover.hooks.suspect failover.hooks.fence failover.hooks.promote failover.hooks.repoint failover.hooks.rejoin failover.hooks.timeout
		tcp.keepalive tcp.keepidle tcp.keepintvl tcp.keepcnt tcp.user_timeout
		engine.loops engine.kernel log.format test.ignore_positions`,
})

// indexByKey inverts the lists of keys into a map by key. Per-database and per-user overrides get
// the same value as the global key.
func indexByKey(lists map[string]string) map[string]string {
	all := make(map[string]string)
	for when, names := range lists {
		for name := range strings.FieldsSeq(names) {
			all[name] = when
			for _, owner := range []string{"databases[].", "users[]."} {
				if _, known := keyTypes[owner+name]; known {
					all[owner+name] = when
				}
			}
		}
	}
	return all
}

var listIndexPattern = regexp.MustCompile(`\[\d+\]`)

// diffConfigs returns the keys that differ between two configurations. A change inside a list of
// sections is reported under the name of the list.
func diffConfigs(was, now *Config) (all []admin.Change) {
	before, after := valuesByKey(was), valuesByKey(now)
	note := func(key string) {
		name, _, _ := strings.Cut(key, "[")
		if c := (admin.Change{Key: name, When: WhenApplied[listIndexPattern.ReplaceAllString(key, "[]")]}); !slices.Contains(all, c) {
			all = append(all, c)
		}
	}
	for key, value := range after {
		if old, known := before[key]; !known || old != value {
			note(key)
		}
	}
	for key := range before {
		if _, known := after[key]; !known {
			note(key)
		}
	}
	slices.SortFunc(all, func(a, b admin.Change) int { return strings.Compare(a.Key+a.When, b.Key+b.When) })
	return all
}

// AddFileChanges adds auth.file and auth.hba_file to changes if the content of their files has
// changed.
func AddFileChanges(changes []admin.Change, was, now AuthFiles) []admin.Change {
	note := func(key string, same bool) {
		if c := (admin.Change{Key: key, When: WhenApplied[key]}); !same && !slices.Contains(changes, c) {
			changes = append(changes, c)
		}
	}
	note("auth.file", maps.Equal(was.UserlistFiles, now.UserlistFiles))
	note("auth.hba_file", maps.Equal(was.HBAFiles, now.HBAFiles))
	return changes
}

// valuesByKey returns all values by key path, including secrets.
func valuesByKey(c *Config) map[string]string {
	all := make(map[string]string)
	for _, s := range flattenSettings(nil, "", reflect.ValueOf(*c)) {
		all[s.Key] = s.Value
	}
	return all
}

// KeepRestartKeys resets the keys that need a restart to their values in the previous
// configuration. It returns all changes, including those that it has reset.
func (c *Config) KeepRestartKeys(was *Config) []admin.Change {
	changes := diffConfigs(was, c)
	restoreRestartKeys("", reflect.ValueOf(c).Elem(), reflect.ValueOf(*was))
	// a change of failover.patroni must not start or stop elections, because that needs a restart
	if c.NeedsElection() != was.NeedsElection() {
		c.Failover.Patroni = was.Failover.Patroni
		for i := range changes {
			if changes[i].Key == "failover.patroni" {
				changes[i].When = admin.Restart
			}
		}
	}
	return changes
}

func restoreRestartKeys(key string, now, was reflect.Value) {
	// a change to a list of sections takes effect at the same time as a change to the first key of
	// its elements
	if now.Kind() == reflect.Slice && now.Type().Elem().Kind() == reflect.Struct {
		key += "[]." + now.Type().Elem().Field(0).Tag.Get("mapstructure")
	}
	if WhenApplied[key] == admin.Restart {
		now.Set(was)
		return
	}
	if now.Kind() != reflect.Struct {
		return
	}
	for i := range now.NumField() {
		name := now.Type().Field(i).Tag.Get("mapstructure")
		if key != "" {
			name = key + "." + name
		}
		restoreRestartKeys(name, now.Field(i), was.Field(i))
	}
}

// ChangedKeys returns the keys of those changes that take effect at the given time (a value of
// WhenApplied).
func ChangedKeys(changes []admin.Change, when string) (keys []string) {
	for _, c := range changes {
		if c.When == when {
			keys = append(keys, c.Key)
		}
	}
	return keys
}
