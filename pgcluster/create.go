package pgcluster

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/lsnproxy/lsnproxy/internal/ports"
)

// settingsFile is included at the end of postgresql.conf. It is the same on
// every node, so that pg_rewind may copy it.
const settingsFile = "lsnproxy.conf"

// create creates a new cluster. It runs initdb once, copies the data directory for each follower,
// and starts the leader and then the followers. The followers stream everything after that initial
// state, which is faster than a base backup.
func (c *Cluster) create(ctx context.Context, o Options) error {
	if err := c.launchWatchdog(); err != nil {
		return err
	}
	for _, n := range c.nodes {
		if err := os.Mkdir(n.dir, 0o700); err != nil {
			return err
		}
		if err := c.account.chown(n.dir); err != nil {
			return err
		}
	}
	leader, followers := c.nodes[0], c.nodes[1:]
	if err := leader.initDataDir(ctx, o); err != nil {
		return err
	}
	err := forEachNode(followers, func(_ int, n *Node) error {
		return runCommand(ctx, c.account.command(n.dir, "/bin/cp", "-a", leader.DataDir(), n.DataDir()))
	})
	if err != nil {
		return err
	}
	if err := leader.startFirstTime(ctx, o.Faults); err != nil {
		return err
	}
	err = forEachNode(followers, func(_ int, n *Node) error {
		if err := n.makeStandby(leader); err != nil {
			return err
		}
		return n.startFirstTime(ctx, o.Faults)
	})
	if err != nil {
		return err
	}
	if err := c.awaitStreaming(ctx, leader, "0/0"); err != nil {
		return err
	}
	if c.temporary {
		return nil
	}
	if err := c.writeManifest(); err != nil {
		return err
	}
	return c.watchdog.keepDirs()
}

// reopen restarts the cluster stored in the directory, with every node in its last role.
func (c *Cluster) reopen(ctx context.Context, o Options, kept []int) error {
	if err := c.launchWatchdog(); err != nil {
		return err
	}
	if err := c.watchdog.keepDirs(); err != nil {
		return err
	}
	if err := c.restoreLeader(); err != nil {
		return err
	}
	// Start the nodes concurrently, because a follower may need the leader to reach a consistent
	// state.
	return forEachNode(c.nodes, func(i int, n *Node) error {
		n.port = kept[i]
		if err := n.writeConfig(o); err != nil {
			return err
		}
		if err := n.Start(ctx); err != nil {
			if !ports.Free(n.port) {
				return fmt.Errorf("port %d of %s is taken by another program: %w", n.port, n.name, err)
			}
			return err
		}
		return n.openFaultInjectingLink(o.Faults)
	})
}

// launchWatchdog starts the watchdog. It must run before any node directory or server is created.
func (c *Cluster) launchWatchdog() error {
	tempDir := ""
	if c.temporary {
		tempDir = c.dir
	}
	nodeDirs := make([]string, len(c.nodes))
	for i, n := range c.nodes {
		nodeDirs[i] = n.dir
	}
	var err error
	c.watchdog, err = startWatchdog(c.lock, tempDir, nodeDirs)
	return err
}

// initDataDir creates and configures the data directory of the first node.
func (n *Node) initDataDir(ctx context.Context, o Options) error {
	if err := n.initdb(ctx, o.Templates); err != nil {
		return err
	}
	if err := n.writeConfig(o); err != nil {
		return err
	}
	if o.HBA != nil {
		if err := n.WriteFile("pg_hba.conf", []byte(strings.Join(o.HBA, "\n")+"\n")); err != nil {
			return err
		}
	} else if n.host != nil {
		// initdb trusts only loopback connections; also trust the hosts' subnet.
		if err := n.appendToFile("pg_hba.conf", "host all all "+n.host.Address+"/24 trust\nhost replication all "+n.host.Address+"/24 trust\n"); err != nil {
			return err
		}
	}
	return n.appendToFile("postgresql.conf", "include = '"+settingsFile+"'\n")
}

// writeConfig writes the files that may change between starts: the settings, and the certificates
// under PostgreSQL's default names.
func (n *Node) writeConfig(o Options) error {
	err := n.WriteFile(settingsFile, renderSettings(o))
	if c := n.cluster; c.tls {
		err = errors.Join(err, n.WriteFile("server.crt", c.cert), n.WriteFile("server.key", c.key), n.WriteFile("root.crt", c.authority.PEM()))
	}
	return err
}

// renderSettings returns the contents of settingsFile.
func renderSettings(o Options) []byte {
	set := map[string]string{
		"hot_standby":     "on",
		"wal_level":       "replica",
		"max_connections": "200",
		"max_wal_senders": fmt.Sprint(10 + 2*o.Followers),
		// PREPARE TRANSACTION is disabled by default.
		"max_prepared_transactions": "20",
		"max_replication_slots":     fmt.Sprint(10 + 2*o.Followers),
		// A stalled follower must not fill the disk.
		"max_slot_wal_keep_size": "8GB",
		// pg_rewind needs a former leader's WAL from before the promotion.
		"wal_keep_size": "256MB",
		// Followers reconnect to their leader quickly, instead of after 5 s.
		"wal_retrieve_retry_interval": "100ms",
		"recovery_min_apply_delay":    formatMillis(o.ApplyDelay),
		// Use files in the data directory, because POSIX segments outlive a killed server.
		"dynamic_shared_memory_type": "mmap",
	}
	if o.TLS {
		set["ssl"], set["ssl_ca_file"] = "on", "root.crt"
	}
	maps.Copy(set, o.Settings)
	var text []byte
	for _, name := range slices.Sorted(maps.Keys(set)) {
		text = fmt.Appendf(text, "%s = '%s'\n", name, settingEscaper.Replace(set[name]))
	}
	return text
}

// settingEscaper escapes a quoted value in a configuration file, and conninfoEscaper one in a
// connection string.
var (
	settingEscaper  = strings.NewReplacer(`\`, `\\`, `'`, `''`)
	conninfoEscaper = strings.NewReplacer(`\`, `\\`, `'`, `\'`)
)

// formatMillis formats d as a setting value in milliseconds.
func formatMillis(d time.Duration) string { return fmt.Sprintf("%dms", d.Milliseconds()) }

func (n *Node) appendToFile(name, text string) error {
	f, err := os.OpenFile(filepath.Join(n.DataDir(), name), os.O_APPEND|os.O_WRONLY, 0)
	if err != nil {
		return err
	}
	_, err = f.WriteString(text)
	return errors.Join(err, f.Close())
}

// makeStandby turns a cold copy into a follower, as pg_basebackup -R does.
func (n *Node) makeStandby(leader *Node) error {
	if err := n.appendToFile("postgresql.auto.conf", "primary_conninfo = '"+settingEscaper.Replace(n.conninfo(leader))+"'\n"); err != nil {
		return err
	}
	return n.WriteFile("standby.signal", nil)
}

// conninfo returns the primary_conninfo with which n follows leader.
func (n *Node) conninfo(leader *Node) string {
	address := leader.ServerAddr()
	if n.cluster.faultReplication {
		address = leader.Addr()
	}
	h, port, _ := net.SplitHostPort(address)
	text := "host=" + h + " port=" + port + " user=" + superuser
	if n.cluster.passwords {
		text += " password=" + Password
	}
	if n.cluster.tls {
		return text + " sslmode=verify-full sslrootcert='" + conninfoEscaper.Replace(n.cluster.CAFile()) + "'"
	}
	return text + " sslmode=disable"
}

// startFirstTime starts a node for the first time, and creates the slots that let any other node follow
// it.
func (n *Node) startFirstTime(ctx context.Context, faults bool) error {
	port := ports.Next
	if n.host != nil {
		port = func() int { return 5432 } // each host runs only one server
	}
	if err := n.startOnFreePort(ctx, port); err != nil {
		return err
	}
	if err := n.openFaultInjectingLink(faults); err != nil {
		return err
	}
	return n.createReplicationSlots(ctx)
}

// startOnFreePort starts the server on a port returned by the function next. If another program has
// taken that port, it retries with further ports.
func (n *Node) startOnFreePort(ctx context.Context, next func() int) error {
	const tries = 10
	for try := 1; ; try++ {
		n.port = next()
		err := n.Start(ctx)
		if ended := (*exitError)(nil); !errors.As(err, &ended) || ports.Free(n.port) || try == tries {
			return err
		}
	}
}

func (n *Node) openFaultInjectingLink(faults bool) error {
	if !faults {
		return nil
	}
	var err error
	n.link, err = NewLink(n.ServerAddr())
	return err
}
