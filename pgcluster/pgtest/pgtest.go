// Package pgtest provides PostgreSQL clusters and related helpers for tests: a DNS server,
// certificates, a proxy that alters server messages, and a check for recovered panics.
package pgtest

import (
	"context"
	"maps"
	"os"
	"path/filepath"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/lsnproxy/lsnproxy/pgcluster"
)

// Start starts a cluster and stops it when the test ends. Unless o.ApplyDelay is set, it waits
// until the followers have replayed all of the leader's WAL. If PostgreSQL is not installed, the
// test fails with the command that installs it: a test that needs a database is never skipped.
func Start(t testing.TB, o pgcluster.Options) *pgcluster.Cluster {
	t.Helper()
	Deadline(t)
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	c, err := pgcluster.Start(ctx, Quick(o))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if t.Failed() {
			logTails(t, c)
		}
		if err := c.Stop(); err != nil {
			t.Error(err)
		}
	})
	if o.ApplyDelay == 0 {
		if err := c.WaitStreaming(ctx); err != nil {
			t.Fatal(err)
		}
	}
	return c
}

// Quick returns o with options that make a test cluster cheaper: cached initdb output, a directory
// in memory, and fsync off unless o.Settings overrides that. Data still survives a server crash,
// but not a crash of the machine.
func Quick(o pgcluster.Options) pgcluster.Options {
	o.Templates, o.Temporary = templateDir(), memoryDir()
	settings := map[string]string{"fsync": "off", "wal_init_zero": "off", "jit": "off", "shared_buffers": "32MB"}
	maps.Copy(settings, o.Settings)
	o.Settings = settings
	return o
}

// memoryDir returns /dev/shm if it has plenty of free space and TMPDIR is not set, and ""
// otherwise. A data directory has about a thousand files, which take several times as long to
// create on a disk.
func memoryDir() string {
	const dir, minFree = "/dev/shm", 6 << 30
	var fs unix.Statfs_t
	if os.Getenv("TMPDIR") != "" || unix.Statfs(dir, &fs) != nil || fs.Bavail*uint64(fs.Bsize) < minFree {
		return ""
	}
	return dir
}

// templateDir returns the directory for cached initdb output, inside the user's cache directory, or
// "" if that is not writable.
func templateDir() string {
	dir, err := os.UserCacheDir()
	if err != nil {
		return ""
	}
	dir = filepath.Join(dir, "lsnproxy-tests")
	if os.MkdirAll(dir, 0o700) != nil || unix.Access(dir, unix.W_OK) != nil {
		return ""
	}
	return dir
}

// logTails writes the end of each server's log file to the test log.
func logTails(t testing.TB, c *pgcluster.Cluster) {
	const most = 2000
	for _, n := range c.Nodes() {
		if log, err := os.ReadFile(n.LogFile()); err == nil {
			t.Logf("log of %s ends:\n%s", n.Name(), log[max(0, len(log)-most):])
		}
	}
}
