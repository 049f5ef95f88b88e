package backend_test

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/lsnproxy/lsnproxy/backend"
)

// childAddressVariable makes this test binary run as the child process of TestEnvironment. Its
// value is the server's address.
const childAddressVariable = "BACKEND_TEST_ADDRESS"

// misleadingEnv returns environment variables, and a home directory, that would change or break any
// libpq login.
func misleadingEnv(t *testing.T) map[string]string {
	home := t.TempDir()
	must(t, os.WriteFile(filepath.Join(home, ".pgpass"), []byte("*:*:*:*:open sesame\n"), 0o600))
	must(t, os.WriteFile(filepath.Join(home, "service.conf"), []byte("[astray]\nhost=192.0.2.1\nuser=astray\nsslmode=verify-full\n"), 0o600))
	must(t, os.Mkdir(filepath.Join(home, ".postgresql"), 0o700))
	for _, name := range []string{"root.crt", "postgresql.crt", "postgresql.key"} {
		must(t, os.WriteFile(filepath.Join(home, ".postgresql", name), []byte("no certificate\n"), 0o600))
	}
	return map[string]string{
		"HOME":   home,
		"PGHOST": "192.0.2.1", "PGHOSTADDR": "192.0.2.1", "PGPORT": "1", "PGDATABASE": "astray", "PGUSER": "astray",
		"PGPASSWORD": "open sesame", "PGPASSFILE": filepath.Join(home, ".pgpass"),
		"PGSERVICE": "astray", "PGSERVICEFILE": filepath.Join(home, "service.conf"),
		"PGOPTIONS": "-c work_mem=777kB", "PGAPPNAME": "astray", "PGTZ": "Asia/Tokyo", "PGDATESTYLE": "German",
		"PGCLIENTENCODING": "LATIN1", "PGCONNECT_TIMEOUT": "soon",
		"PGSSLMODE": "verify-full", "PGSSLROOTCERT": "/nowhere", "PGSSLCERT": "/nowhere", "PGSSLKEY": "/nowhere",
		"PGSSLCERTMODE": "require", "PGSSLNEGOTIATION": "direct", "PGSSLSNI": "x", "PGSSLPASSWORD": "x",
		"PGTARGETSESSIONATTRS": "standby", "PGCHANNELBINDING": "require", "PGREQUIREAUTH": "none",
		"PGMINPROTOCOLVERSION": "3.2", "PGMAXPROTOCOLVERSION": "none",
	}
}

// TestEnvironment checks that the proxy's environment and home directory have no effect on a login,
// whether the variables are set at start-up or later.
func TestEnvironment(t *testing.T) {
	requireAuth(t, "scram-sha-256")
	runSQL(t, "CREATE ROLE guest LOGIN PASSWORD 'open sesame'")
	defer runSQL(t, "DROP ROLE guest")
	env := misleadingEnv(t)

	exe, err := os.Executable()
	must(t, err)
	child := exec.CommandContext(soon(t), exe)
	child.Env = append(os.Environ(), childAddressVariable+"="+server.Addr())
	for name, value := range env {
		child.Env = append(child.Env, name+"="+value)
	}
	if out, err := child.CombinedOutput(); err != nil || strings.TrimSpace(string(out)) != "as expected" {
		t.Errorf("from the start: %v\n%s", err, out)
	}

	for name, value := range env {
		t.Setenv(name, value)
	}
	if err := checkEnvIgnored(soon(t), server.Addr()); err != nil {
		t.Errorf("set later: %v", err)
	}
}

// runChild is the main function of the child process that TestEnvironment starts.
func runChild(address string) {
	ctx, cancel := context.WithTimeout(context.Background(), 20*time.Second)
	defer cancel()
	err := checkEnvIgnored(ctx, address)
	if err == nil && os.Getenv("PGSERVICE") != "astray" {
		err = fmt.Errorf("PGSERVICE has become %q", os.Getenv("PGSERVICE"))
	}
	if err != nil {
		fmt.Println(err)
		os.Exit(1)
	}
	fmt.Println("as expected")
}

// checkEnvIgnored logs in and returns an error if the environment has affected the connection.
func checkEnvIgnored(ctx context.Context, address string) error {
	login := backend.Login{User: "guest", Password: "open sesame", Database: "postgres"}
	rows, err := backend.Ask(ctx, address, login, `SELECT current_user, current_database(), current_setting('application_name'),
		current_setting('work_mem') <> '777kB', current_setting('TimeZone') <> 'Asia/Tokyo',
		current_setting('DateStyle') <> 'German', current_setting('client_encoding')`)
	if err != nil {
		return err
	}
	if got := strings.Join(rows[0], " "); got != "guest postgres  t t t UTF8" {
		return fmt.Errorf("the login became %q", got)
	}
	login.Password = ""
	if _, err := backend.Dial(ctx, 0, address, login); err == nil || backend.Unavailable(err) {
		return fmt.Errorf("without a password: %v", err)
	}
	return nil
}
