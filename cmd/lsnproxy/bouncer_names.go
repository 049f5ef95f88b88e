package main

import "strings"

// moved are settings of PgBouncer's that become keys here and are in none of convert's tables.
var moved = map[string]string{
	"listen_addr": "listen", "listen_port": "listen", "auth_file": "auth.file", "auth_hba_file": "auth.rules",
	"admin_users": "console.users", "stats_users": "console.watchers",
	"unix_socket_dir": "unix_socket.dir", "unix_socket_group": "unix_socket.group",
	"auth_type": "auth.method", "auth_query": "auth.lookup", "auth_user": "monitor.user", "auth_dbname": "monitor.database",
	"client_tls_sslmode": "tls.mode", "client_tls_cert_file": "tls.cert_file", "client_tls_key_file": "tls.key_file", "client_tls_ca_file": "tls.client_ca_file",
	"server_tls_sslmode": "servers.tls", "server_tls_cert_file": "servers.cert_file", "server_tls_key_file": "servers.key_file", "server_tls_ca_file": "servers.ca_file",
}

// bouncerKey is the key that a setting of PgBouncer's has become; "": none.
func bouncerKey(name string) string {
	for _, s := range PgBouncerSettings {
		if s.Name == name {
			return s.Key
		}
	}
	return moved[name]
}

// fromBouncer says where an unknown key has gone, if it is one of PgBouncer's.
func fromBouncer(key string) string {
	section, name := "", key
	if i := strings.LastIndexByte(key, '.'); i >= 0 {
		section, name = key[:i+1], key[i+1:]
	}
	to := bouncerKey(name)
	if strings.HasSuffix(section, "[].") { // of a database or a user
		if to = PgBouncerParameters[name].Key; to != "" {
			to = section + to
		}
	}
	switch {
	case to != "" && to != name:
		return "; PgBouncer's " + name + " is " + to
	case to == "" && PgBouncerNotes[name] != "" && strings.Contains(name, "_"):
		return "; of PgBouncer's " + name + ": " + PgBouncerNotes[name]
	}
	return ""
}
