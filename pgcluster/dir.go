package pgcluster

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"syscall"
	"time"
)

// A cluster's directory holds these files and one directory per node, which contains the server's
// data directory and log file. A temporary cluster has no manifest.
const (
	manifestFile = "cluster.json" // written when the cluster is complete
	lockFile     = "cluster.lock" // locked while a process uses the cluster
)

// openDir creates or checks the cluster's directory and locks it.
func (c *Cluster) openDir(ctx context.Context, given, temporary string) error {
	if given == "" {
		return c.makeTempDir(ctx, cmp.Or(temporary, os.TempDir()))
	}
	dir, err := filepath.Abs(given)
	if err != nil {
		return err
	}
	if err := os.MkdirAll(dir, 0o755); err != nil {
		return err
	}
	// Resolve symbolic links: server processes are found by their working directory, which the
	// kernel reports in resolved form.
	c.dir, err = filepath.EvalSymlinks(dir)
	if err != nil {
		return err
	}
	if err := c.account.checkTraversable(c.dir); err != nil {
		return err
	}
	if _, err := os.Stat(filepath.Join(c.dir, lockFile)); errors.Is(err, fs.ErrNotExist) {
		// Check first, so that no lock file is created in an unrelated directory.
		if _, err := c.readManifest(); err != nil {
			return err
		}
	}
	return c.lockDir(ctx)
}

// makeTempDir creates and locks a temporary directory that the servers' account can reach. If the
// preferred parent is unsuitable, it tries /tmp and /var/tmp.
func (c *Cluster) makeTempDir(ctx context.Context, preferred string) error {
	var errs []error
	for _, parent := range []string{preferred, "/tmp", "/var/tmp"} {
		parent, err := filepath.EvalSymlinks(parent)
		if err == nil {
			err = c.account.checkTraversable(parent)
		}
		if err != nil {
			errs = append(errs, err)
			continue
		}
		c.dir, err = os.MkdirTemp(parent, "lsnproxy-")
		if err != nil {
			errs = append(errs, err)
			continue
		}
		c.temporary = true
		if err := c.account.chown(c.dir); err != nil {
			return err
		}
		return c.lockDir(ctx)
	}
	return fmt.Errorf("could not create a temporary directory: %w", errors.Join(errs...))
}

// lockDir locks the cluster's directory, waiting a few seconds if necessary. The watchdog of a
// process that has just exited holds the lock until its servers are gone.
func (c *Cluster) lockDir(ctx context.Context) error {
	lock, err := os.OpenFile(filepath.Join(c.dir, lockFile), os.O_CREATE|os.O_RDWR, 0o600)
	if err != nil {
		return err
	}
	c.lock = lock
	const timeout = 10 * time.Second
	for end := time.Now().Add(timeout); ; {
		err := syscall.Flock(int(lock.Fd()), syscall.LOCK_EX|syscall.LOCK_NB)
		if err == nil {
			return nil
		}
		if !errors.Is(err, syscall.EWOULDBLOCK) {
			return fmt.Errorf("lock %s: %w", lock.Name(), err)
		}
		if time.Now().After(end) {
			return fmt.Errorf("directory %s is in use by another process", c.dir)
		}
		select {
		case <-ctx.Done():
			return fmt.Errorf("directory %s is in use by another process: %w", c.dir, context.Cause(ctx))
		case <-time.After(50 * time.Millisecond):
		}
	}
}

// manifest describes a cluster whose directory is kept after Stop. It records the values that the
// followers' primary_conninfo depends on.
type manifest struct {
	Ports     []int `json:"ports"` // one per node, starting with node1
	TLS       bool  `json:"tls,omitempty"`
	Passwords bool  `json:"passwords,omitempty"`
}

// checkManifest returns an error if the existing cluster does not match the options. The manifest
// argument is nil for a new cluster.
func (c *Cluster) checkManifest(kept *manifest, o Options) error {
	yes := map[bool]string{true: "with", false: "without"}
	switch {
	case kept == nil:
		return nil
	case len(kept.Ports) != o.Followers+1:
		return fmt.Errorf("directory %s holds a cluster of %d followers, not %d", c.dir, len(kept.Ports)-1, o.Followers)
	case kept.TLS != c.tls || kept.Passwords != c.passwords:
		return fmt.Errorf("directory %s holds a cluster %s TLS and %s passwords: start it with the same options, or choose another directory",
			c.dir, yes[kept.TLS], yes[kept.Passwords])
	}
	return nil
}

// readManifest returns the manifest in the cluster's directory, or nil if the directory is empty.
// It fails if the directory has other files but no manifest.
func (c *Cluster) readManifest() (*manifest, error) {
	path := filepath.Join(c.dir, manifestFile)
	text, err := os.ReadFile(path)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, c.checkEmpty()
	}
	if err != nil {
		return nil, err
	}
	var m manifest
	if err := json.Unmarshal(text, &m); err != nil {
		return nil, fmt.Errorf("%s: %w", path, err)
	}
	if len(m.Ports) == 0 {
		return nil, fmt.Errorf("%s: no ports", path)
	}
	return &m, nil
}

func (c *Cluster) checkEmpty() error {
	entries, err := os.ReadDir(c.dir)
	if err != nil {
		return err
	}
	for _, e := range entries {
		if e.Name() != lockFile {
			return fmt.Errorf("directory %s is not empty (%s) and does not hold an lsnproxy cluster: choose another directory", c.dir, e.Name())
		}
	}
	return nil
}

// writeManifest writes the manifest, which marks the cluster as complete.
func (c *Cluster) writeManifest() error {
	m := manifest{TLS: c.tls, Passwords: c.passwords}
	for _, n := range c.nodes {
		m.Ports = append(m.Ports, n.port)
	}
	text, err := json.Marshal(m)
	if err != nil {
		return err
	}
	path := filepath.Join(c.dir, manifestFile)
	if err := os.WriteFile(path+".new", append(text, '\n'), 0o644); err != nil {
		return err
	}
	return os.Rename(path+".new", path)
}
