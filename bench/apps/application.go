package main

import (
	"context"
	"crypto/sha256"
	"embed"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
)

// applications lists the applications in the order of the report's rows.
var applications = []application{newWagtailApp(false), newWagtailApp(true), mlflow, spring, parse, graphile}

// application says how to start an application and what its users do.
type application struct {
	name   string // value of the -apps flag
	title  string // label in the report
	source source

	// migrate creates the schema. Applications that are installed from the same source share the
	// result. It is nil if the application migrates when it starts.
	migrate func(context.Context, instance) error
	command func(instance) *exec.Cmd
	// probe is the path of a GET request that reads from the database.
	probe   string
	headers map[string]string // sent with every request
	// setUp, if not nil, runs once after the start.
	setUp func(*browser)

	// scenario performs one round of requests as one user. The id argument is different each time.
	scenario func(b *browser, user int, id string)
	// repeat multiplies the rounds, so that a fast application's run is long enough
	// to measure CPU time.
	repeat int
}

// instance is where an application runs.
type instance struct {
	dir      string // installation directory
	port     string // HTTP port on 127.0.0.1
	dbPort   string // database port on 127.0.0.1
	database string
}

// role is the ordinary role that owns the applications' databases.
const role = "web"

func (in instance) databaseURL(scheme string) string {
	return fmt.Sprintf("%s://%s@127.0.0.1:%s/%s", scheme, role, in.dbPort, in.database)
}

// newCommand prepares a program to run in dir, without the variables that would
// redirect its database connections.
func newCommand(dir string, env []string, args ...string) *exec.Cmd {
	program := args[0]
	if strings.Contains(program, "/") {
		program = filepath.Join(dir, program)
	}
	cmd := exec.Command(program, args[1:]...)
	cmd.Dir = dir
	cmd.Env = slices.DeleteFunc(cmd.Environ(), func(variable string) bool { return strings.HasPrefix(variable, "PG") })
	cmd.Env = append(cmd.Env, env...)
	return cmd
}

// runCommand runs cmd and waits for it to exit. The error includes the command's output.
func runCommand(ctx context.Context, cmd *exec.Cmd) error {
	var output strings.Builder
	cmd.Stdout, cmd.Stderr = &output, &output
	if err := cmd.Start(); err != nil {
		return err
	}
	defer context.AfterFunc(ctx, func() { cmd.Process.Kill() })()
	if err := cmd.Wait(); err != nil {
		return fmt.Errorf("%v: %w\n%s", cmd, err, output.String())
	}
	return nil
}

//go:embed sources
var sources embed.FS

// source describes how to install an application: a subdirectory of "sources" that pins the
// versions, and the commands to run in a copy of that directory.
type source struct {
	name     string
	commands [][]string
}

var (
	createVenv = []string{"python3", "-m", "venv", "venv"}
	pipInstall = []string{python, "-m", "pip", "install", "--quiet", "--no-compile", "--requirement", "requirements.txt"}
	npmInstall = []string{"npm", "install", "--no-audit", "--no-fund", "--ignore-scripts"}
)

const python = "venv/bin/python"

// install installs the application in a subdirectory of parent. It does nothing if the same files
// and commands were installed before.
func (s source) install(ctx context.Context, parent string) error {
	files, err := fs.Sub(sources, "sources/"+s.name)
	if err != nil {
		return err
	}
	hash := sha256.New()
	fmt.Fprintln(hash, s.commands)
	err = fs.WalkDir(files, ".", func(path string, entry fs.DirEntry, err error) error {
		if err != nil || entry.IsDir() {
			return err
		}
		content, err := fs.ReadFile(files, path)
		fmt.Fprintf(hash, "%s %q\n", path, content)
		return err
	})
	if err != nil {
		return err
	}
	dir := filepath.Join(parent, s.name)
	stampFile, stamp := filepath.Join(dir, "installed"), fmt.Sprintf("%x\n", hash.Sum(nil))
	old, err := os.ReadFile(stampFile)
	if string(old) == stamp {
		return nil
	}
	// The stamp file also shows that this command created the directory and may remove it.
	if _, statErr := os.Stat(dir); err != nil && statErr == nil {
		return fmt.Errorf("%s exists and was not created by this command", dir)
	}
	fmt.Fprintf(os.Stderr, "installing %s in %s\n", s.name, dir)
	if err := os.RemoveAll(dir); err != nil {
		return err
	}
	if err := os.CopyFS(dir, files); err != nil {
		return err
	}
	if err := os.WriteFile(stampFile, nil, 0o644); err != nil {
		return err
	}
	for _, args := range s.commands {
		if err := runCommand(ctx, newCommand(dir, nil, args...)); err != nil {
			return err
		}
	}
	return os.WriteFile(stampFile, []byte(stamp), 0o644)
}
