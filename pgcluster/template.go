package pgcluster

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"hash/fnv"
	"io/fs"
	"math/rand/v2"
	"os"
	"path/filepath"
	"time"

	"golang.org/x/sys/unix"
)

// initdb creates the data directory of a new cluster. The initdb program accounts for half of the
// CPU time of starting a cluster. So if a templates directory is given, the program's output is
// cached there and copied the next time.
func (n *Node) initdb(ctx context.Context, templates string) error {
	a := n.cluster.account
	args := []string{
		"--username=" + superuser, "--auth=trust", "--encoding=UTF8", "--no-locale", "--data-checksums", "--no-sync",
	}
	template := ""
	if templates != "" {
		program, err := os.Stat(n.cluster.Program("postgres"))
		if err != nil {
			return err
		}
		// The output depends on the PostgreSQL build, the user and the arguments, so they form the
		// cache key.
		key := fnv.New64a()
		fmt.Fprint(key, n.cluster.bin, program.Size(), program.ModTime().UnixNano(), a.name, args, Password)
		template = filepath.Join(templates, fmt.Sprintf("initdb-%x", key.Sum64()))
		err = n.copyTemplate(ctx, template)
		if !errors.Is(err, fs.ErrNotExist) {
			return err
		}
	}
	password := filepath.Join(n.dir, "password")
	if err := errors.Join(os.WriteFile(password, []byte(Password), 0o600), a.chown(password)); err != nil {
		return err
	}
	args = append(args, "--pwfile="+password, "--pgdata="+n.DataDir())
	if err := errors.Join(runCommand(ctx, a.command(n.dir, n.cluster.Program("initdb"), args...)), os.Remove(password)); err != nil {
		return err
	}
	if template == "" {
		return nil
	}
	return n.saveTemplate(ctx, template)
}

// copyTemplate copies template to the data directory and gives the copy a new system identifier.
func (n *Node) copyTemplate(ctx context.Context, template string) error {
	if _, err := os.Stat(template); err != nil {
		return err
	}
	// Copy as the current user, who owns the template directory. cp -a keeps the server's user as
	// the files' owner.
	if err := runCommand(ctx, account{}.command(n.dir, "/bin/cp", "-a", template, n.DataDir())); err != nil {
		return err
	}
	return setSystemID(n.DataDir(), uint64(time.Now().Unix())<<32|uint64(rand.Uint32()))
}

// saveTemplate copies the data directory to template atomically, because other processes may do the
// same and the machine may crash.
func (n *Node) saveTemplate(ctx context.Context, template string) error {
	if err := os.MkdirAll(filepath.Dir(template), 0o700); err != nil {
		return err
	}
	dir, err := os.MkdirTemp(filepath.Dir(template), "new-")
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir)
	data := filepath.Join(dir, "data")
	// Most of the WAL segment is zeros, which later copies skip if they are a hole.
	if err := runCommand(ctx, account{}.command(n.dir, "/bin/cp", "-a", "--sparse=always", n.DataDir(), data)); err != nil {
		return err
	}
	f, err := os.Open(dir)
	if err != nil {
		return err
	}
	defer f.Close()
	if err := unix.Syncfs(int(f.Fd())); err != nil {
		return err
	}
	if err := os.Rename(data, template); err != nil && !errors.Is(err, fs.ErrExist) { // ErrExist: another process saved it first
		return err
	}
	return nil
}

// setSystemID changes the system identifier of a data directory that no server has run on yet. The
// identifier is stored in the control file, which ends with a checksum of its contents
// (ControlFileData in catalog/pg_control.h), and in the header of the only WAL file
// (XLogLongPageHeaderData in access/xlog_internal.h).
func setSystemID(data string, system uint64) error {
	path := filepath.Join(data, "global/pg_control")
	control, err := os.ReadFile(path)
	if err != nil {
		return err
	}
	before := binary.NativeEndian.Uint64(control)
	sum := crc32.MakeTable(crc32.Castagnoli)
	end := 8 // search for the checksum's offset, which differs between versions
	for binary.NativeEndian.Uint32(control[end:]) != crc32.Checksum(control[:end], sum) {
		if end += 4; end+4 > len(control) {
			return fmt.Errorf("%s: no checksum found", path)
		}
	}
	binary.NativeEndian.PutUint64(control, system)
	binary.NativeEndian.PutUint32(control[end:], crc32.Checksum(control[:end], sum))

	walFiles, err := filepath.Glob(filepath.Join(data, "pg_wal", "0*"))
	if err != nil || len(walFiles) != 1 {
		return fmt.Errorf("%s has %d WAL files, expected one", data, len(walFiles))
	}
	walFile, err := os.OpenFile(walFiles[0], os.O_RDWR, 0)
	if err != nil {
		return err
	}
	defer walFile.Close()
	const at = 24
	var id [8]byte
	if _, err := walFile.ReadAt(id[:], at); err != nil {
		return err
	}
	if binary.NativeEndian.Uint64(id[:]) != before {
		return fmt.Errorf("%s is not a WAL file of system %d", walFiles[0], before)
	}
	binary.NativeEndian.PutUint64(id[:], system)
	if _, err := walFile.WriteAt(id[:], at); err != nil {
		return err
	}
	return os.WriteFile(path, control, 0o600)
}
