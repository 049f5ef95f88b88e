// Package pgtest starts clusters for tests.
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

// Start starts a cluster, waits until its followers have all of the leader's
// log, and stops it when the test ends. Without PostgreSQL the test fails with
// the command that installs it: a test that needs a database is never skipped.
func Start(t testing.TB, o pgcluster.Options) *pgcluster.Cluster {
	t.Helper()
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

// Quick returns o with what spares a test's cluster work: initdb runs once for all, and nothing
// waits for the disk, unless o says so. What servers have written outlives them nevertheless; only
// the machine must not fail.
func Quick(o pgcluster.Options) pgcluster.Options {
	o.Templates, o.Temporary = templateDir(), memoryDir()
	settings := map[string]string{"fsync": "off", "wal_init_zero": "off", "jit": "off", "shared_buffers": "32MB"}
	maps.Copy(settings, o.Settings)
	o.Settings = settings
	return o
}

// memoryDir is a folder in memory, if there is one with room to spare and the user has named no
// other. A server is a thousand files, which cost several times as much to make on a disk.
func memoryDir() string {
	const folder, room = "/dev/shm", 6 << 30
	var fs unix.Statfs_t
	if os.Getenv("TMPDIR") != "" || unix.Statfs(folder, &fs) != nil || fs.Bavail*uint64(fs.Bsize) < room {
		return ""
	}
	return folder
}

// templateDir is where tests keep what initdb has made: with the caches of the user, if
// there is a place for them.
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

// logTails shows what the servers said last.
func logTails(t testing.TB, c *pgcluster.Cluster) {
	const most = 2000
	for _, n := range c.Nodes() {
		if log, err := os.ReadFile(n.LogFile()); err == nil {
			t.Logf("log of %s ends:\n%s", n.Name(), log[max(0, len(log)-most):])
		}
	}
}
