// Package pgbouncer parses PgBouncer's configuration files by PgBouncer's rules, including its
// quirks, so that a file means the same here as it does to PgBouncer.
//
// ini.go parses pgbouncer.ini, hba.go parses auth_hba_file, and userlist.go checks auth_file.
package pgbouncer
