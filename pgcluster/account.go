package pgcluster

import (
	"bytes"
	"context"
	"fmt"
	"os"
	"os/exec"
	"os/user"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
)

// account is the operating system user that the servers run as.
type account struct {
	name       string
	credential *syscall.Credential // nil means the current user
}

// serverAccount returns the current user. If that is root, which PostgreSQL refuses to run as, it
// returns the user "postgres" or else "nobody".
func serverAccount() (account, error) {
	if os.Geteuid() != 0 {
		return account{}, nil
	}
	var last error
	for _, name := range []string{"postgres", "nobody"} {
		u, err := user.Lookup(name)
		if err != nil {
			last = err
			continue
		}
		uid, err := strconv.ParseUint(u.Uid, 10, 32)
		if err != nil {
			return account{}, fmt.Errorf("user %s: %w", name, err)
		}
		gid, err := strconv.ParseUint(u.Gid, 10, 32)
		if err != nil {
			return account{}, fmt.Errorf("user %s: %w", name, err)
		}
		return account{name: name, credential: &syscall.Credential{Uid: uint32(uid), Gid: uint32(gid)}}, nil
	}
	return account{}, fmt.Errorf("PostgreSQL cannot run as root, and neither user postgres nor user nobody exists: %w", last)
}

// chown makes the account the owner of path.
func (a account) chown(path string) error {
	if a.credential == nil {
		return nil
	}
	return os.Chown(path, int(a.credential.Uid), int(a.credential.Gid))
}

// checkTraversable returns an error if the account lacks search permission on dir or one of its
// parents. dir must be absolute.
func (a account) checkTraversable(dir string) error {
	if a.credential == nil {
		return nil
	}
	for {
		st, err := os.Stat(dir)
		if err != nil {
			return err
		}
		owner := st.Sys().(*syscall.Stat_t)
		searchBit := os.FileMode(0o001)
		switch {
		case owner.Uid == a.credential.Uid:
			searchBit = 0o100
		case owner.Gid == a.credential.Gid:
			searchBit = 0o010
		}
		if st.Mode().Perm()&searchBit == 0 {
			return fmt.Errorf("directory %s is not accessible to user %s, which runs the servers because PostgreSQL cannot run as root: run chmod o+x on it or choose another directory", dir, a.name)
		}
		if dir == "/" {
			return nil
		}
		dir = filepath.Dir(dir)
	}
}

// command prepares a program to run as the account in directory dir. The program gets its own
// session, so that an interrupt from the terminal does not reach it. It does not inherit the
// environment, whose PG variables could change its behaviour.
func (a account) command(dir, program string, args ...string) *exec.Cmd {
	cmd := exec.Command(program, args...)
	cmd.Dir = dir
	cmd.Env = []string{"PATH=" + filepath.Dir(program) + ":/usr/local/bin:/usr/bin:/bin", "LC_ALL=C"}
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true, Credential: a.credential}
	return cmd
}

// runCommand runs cmd and kills it if ctx ends first. An error includes the program's output.
func runCommand(ctx context.Context, cmd *exec.Cmd) error {
	var out bytes.Buffer
	cmd.Stdout, cmd.Stderr = &out, &out
	if err := cmd.Start(); err != nil {
		return err
	}
	stop := context.AfterFunc(ctx, func() { _ = cmd.Process.Kill() })
	defer stop()
	if err := cmd.Wait(); err != nil {
		if ctx.Err() != nil {
			err = ctx.Err()
		}
		return fmt.Errorf("%s: %w\n%s", filepath.Base(cmd.Path), err, strings.TrimSpace(out.String()))
	}
	return nil
}
