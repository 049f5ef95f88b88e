package main

import (
	"bytes"
	"context"
	"fmt"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
)

// client describes a PostgreSQL driver or tool and the program that tests it. In versionCommand and
// program, SOURCE_DIR stands for the source directory of the test programs and BUILD_DIR for the
// directory of the compiled ones.
type client struct {
	name           string
	versionCommand string // shell command that prepares the client and prints its version; fails if it is missing
	program        []string
	// singleCopyOnSmallPool is set if two concurrent copies of the program need more server
	// connections than the proxy with the small pool has. Only one copy then runs against that
	// proxy.
	singleCopyOnSmallPool bool
	// noChannelBinding is set if the client refuses to start when PGCHANNELBINDING requires channel
	// binding.
	noChannelBinding bool
}

// clients lists the clients in the order of the report's rows.
var clients = []client{
	{
		name:           "psql",
		versionCommand: postgresVersionCommand("psql"),
		program:        []string{"bash", "SOURCE_DIR/shell/psql.sh"},
	},
	{
		name:           "pgbench",
		versionCommand: postgresVersionCommand("pgbench"),
		program:        []string{"bash", "SOURCE_DIR/shell/pgbench.sh"},
	},
	{
		name:                  "pg_dump and pg_restore",
		versionCommand:        postgresVersionCommand("pg_dump"),
		program:               []string{"bash", "SOURCE_DIR/shell/pg_dump.sh"},
		singleCopyOnSmallPool: true,
	},
	{
		name:           "pgx",
		versionCommand: "go version -m BUILD_DIR/pgx | awk '$2 == \"github.com/jackc/pgx/v5\" {print $3}'",
		program:        []string{"BUILD_DIR/pgx"},
	},
	{
		name:             "lib/pq",
		versionCommand:   "go version -m BUILD_DIR/libpq | awk '$2 == \"github.com/lib/pq\" {print $3}'",
		program:          []string{"BUILD_DIR/libpq"},
		noChannelBinding: true,
	},
	// Debian's packages install for /usr/bin/python3, which may not be the first Python on PATH.
	{
		name:           "psycopg2",
		versionCommand: "/usr/bin/python3 -c 'import psycopg2; print(psycopg2.__version__.split()[0])'",
		program:        []string{"/usr/bin/python3", "-B", "SOURCE_DIR/python/use_psycopg2.py"},
	},
	{
		name:           "psycopg",
		versionCommand: "/usr/bin/python3 -c 'import psycopg; print(psycopg.__version__)'",
		program:        []string{"/usr/bin/python3", "-B", "SOURCE_DIR/python/use_psycopg.py"},
	},
	{
		name:           "asyncpg",
		versionCommand: "/usr/bin/python3 -c 'import asyncpg; print(asyncpg.__version__)'",
		program:        []string{"/usr/bin/python3", "-B", "SOURCE_DIR/python/use_asyncpg.py"},
	},
	{
		name:           "SQLAlchemy",
		versionCommand: "/usr/bin/python3 -c 'import sqlalchemy; print(sqlalchemy.__version__)'",
		program:        []string{"/usr/bin/python3", "-B", "SOURCE_DIR/python/use_sqlalchemy.py"},
	},
	{
		name: "JDBC",
		versionCommand: "javac -cp /usr/share/java/postgresql.jar -d BUILD_DIR/java SOURCE_DIR/java/Compat.java >&2 &&" +
			" java -jar /usr/share/java/postgresql.jar | sed -n 's/^PostgreSQL JDBC Driver //p'",
		program: []string{"java", "-cp", "/usr/share/java/postgresql.jar:BUILD_DIR/java", "Compat"},
	},
	{
		name:           "node pg",
		versionCommand: nodeVersionCommand("pg"),
		program:        []string{"node", "SOURCE_DIR/node/use-pg.mjs"},
	},
	{
		name:           "node postgres",
		versionCommand: nodeVersionCommand("postgres"),
		program:        []string{"node", "SOURCE_DIR/node/use-postgres.mjs"},
	},
	{
		name:           "PHP pgsql and PDO",
		versionCommand: "php -r 'if (!extension_loaded(\"pgsql\") || !extension_loaded(\"pdo_pgsql\")) exit(1); echo PHP_VERSION;'",
		program:        []string{"php", "SOURCE_DIR/php/pgsql.php"},
	},
	{
		name:           "Ruby pg",
		versionCommand: "ruby -e 'require \"pg\"; puts PG::VERSION'",
		program:        []string{"ruby", "SOURCE_DIR/ruby/pg.rb"},
	},
	{
		name:           "Perl DBD::Pg",
		versionCommand: "perl -MDBD::Pg -e 'print \"$DBD::Pg::VERSION\\n\"'",
		program:        []string{"perl", "SOURCE_DIR/perl/dbd-pg.pl"},
	},
}

// postgresVersionCommand returns a shell command that prints the version of a PostgreSQL client
// program.
func postgresVersionCommand(program string) string {
	return program + ` --version | sed 's/[^0-9]*\([0-9.]*\).*/\1/'`
}

// nodeVersionCommand returns a shell command that prints the version of a Node.js module. The
// command first runs npm ci if package-lock.json has changed since the last installation.
func nodeVersionCommand(module string) string {
	return "cd SOURCE_DIR/node && if ! cmp -s package-lock.json node_modules/installed; then" +
		" npm ci --ignore-scripts --no-audit --no-fund >&2 && cp package-lock.json node_modules/installed; fi &&" +
		" sed -n 's/^  \"version\": \"\\(.*\\)\",$/\\1/p' node_modules/" + module + "/package.json"
}

func clientNames() (names []string) {
	for _, c := range clients {
		names = append(names, c.name)
	}
	return names
}

// selectClients returns the clients in a comma-separated list of names, or all clients if the list
// is empty.
func selectClients(only string) (chosen []client, err error) {
	if only == "" {
		return clients, nil
	}
	for _, name := range strings.Split(only, ",") {
		i := slices.Index(clientNames(), name)
		if i < 0 {
			return nil, fmt.Errorf("unknown client %q: choose from %s", name, strings.Join(clientNames(), ", "))
		}
		chosen = append(chosen, clients[i])
	}
	return chosen, nil
}

// prepare builds or installs what the client's program needs and returns the client's version. It
// fails if the client is not installed.
func (c client) prepare(ctx context.Context, sourceDir, builtDir string) (string, error) {
	cmd := exec.CommandContext(ctx, "sh", "-ec", expandDirs(c.versionCommand, sourceDir, builtDir))
	var out, stderr bytes.Buffer
	cmd.Stdout, cmd.Stderr = &out, &stderr
	if err := cmd.Run(); err != nil {
		return "", fmt.Errorf("%w: %s", err, oneLine(stderr.String()))
	}
	if out.Len() == 0 {
		return "", fmt.Errorf("no version from: %s", c.versionCommand)
	}
	return oneLine(out.String()), nil
}

// newCommand returns the command that runs one copy of the client's program.
func (c client) newCommand(ctx context.Context, sourceDir, builtDir string) *exec.Cmd {
	var args []string
	for _, arg := range c.program {
		args = append(args, expandDirs(arg, sourceDir, builtDir))
	}
	return exec.CommandContext(ctx, args[0], args[1:]...)
}

// objectPrefix returns the name prefix of the database objects that one copy of the program
// creates.
func (c client) objectPrefix(copyName string) string {
	letters := func(r rune) rune {
		if r >= 'a' && r <= 'z' || r >= '0' && r <= '9' {
			return r
		}
		return '_'
	}
	return "compat_" + strings.Map(letters, strings.ToLower(c.name)) + "_" + copyName
}

func expandDirs(text, sourceDir, builtDir string) string {
	return strings.NewReplacer("SOURCE_DIR", absolutePath(sourceDir), "BUILD_DIR", absolutePath(builtDir)).Replace(text)
}

// absolutePath returns path as an absolute path, or unchanged if that fails.
func absolutePath(path string) string {
	if abs, err := filepath.Abs(path); err == nil {
		return abs
	}
	return path
}

func oneLine(text string) string { return strings.Join(strings.Fields(text), " ") }
