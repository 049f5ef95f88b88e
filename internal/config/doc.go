// Package config loads and validates lsnproxy's configuration, and converts it to the options of
// the other packages. configs/lsnproxy.yaml documents every key.
//
// Load starts from the defaults and applies the YAML file, the environment and the flags, in that
// order. It reports all validation errors together, at most one for each key. A reload loads a new
// Config and compares it with the old one by KeepRestartKeys. A Config has no lock and must not be
// modified while other goroutines read it.
//
// The mapstructure tags of Config define the keys. Reflection derives the environment variables,
// the suggestions for unknown keys and the rows of SHOW CONFIG from them. A new key also needs an
// entry in WhenApplied, in configs/lsnproxy.yaml and in the manual; tests check all three.
//
// Files:
//   - config.go: the Config type and the defaults
//   - load.go, yaml.go, environment.go: reading the sources
//   - values.go, size.go, address.go: parsing of values
//   - validate.go: general validation and warnings
//   - auth*.go, tls.go, reads.go, limits.go, databases.go, nodes.go, cluster.go, failover*.go,
//     console.go, unix_socket.go, log.go: one section or topic each
//   - changes.go, settings.go: comparing and listing configurations
//   - pgbouncer_*.go: the mapping from and to PgBouncer's settings
package config
