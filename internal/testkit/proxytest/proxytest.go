// Package proxytest has helpers for tests that configure a whole proxy and connect to it.
package proxytest

import (
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
)

// WriteFile writes text to a new temporary file and returns its path.
func WriteFile(t *testing.T, text string) string {
	t.Helper()
	name := filepath.Join(t.TempDir(), "test.yaml")
	if err := os.WriteFile(name, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	return name
}

// DialConsole connects to the database pgbouncer at address, retrying for up to a minute.
func DialConsole(t *testing.T, address, user string) *pgconn.PgConn {
	t.Helper()
	var c *pgconn.PgConn
	var err error
	for end := time.Now().Add(time.Minute); time.Now().Before(end); time.Sleep(20 * time.Millisecond) {
		if c, err = pgconn.Connect(t.Context(), "postgres://"+user+"@"+address+"/pgbouncer?sslmode=disable"); err == nil {
			t.Cleanup(func() { _ = c.Close(t.Context()) })
			return c
		}
	}
	t.Fatal(err)
	return nil
}

// FindPgBouncer returns the path of the installed PgBouncer, or fails the test.
func FindPgBouncer(t *testing.T) string {
	t.Helper()
	program, err := exec.LookPath("pgbouncer")
	if err != nil {
		if program, err = exec.LookPath("/usr/sbin/pgbouncer"); err != nil { // Debian's location, which is not always in PATH
			t.Fatal("no pgbouncer to compare with: scripts/install.sh pgbouncer")
		}
	}
	return program
}

// Get sends a GET request to the HTTP port at address and returns the response.
func Get(t *testing.T, address, path string) (status int, body string) {
	t.Helper()
	answer, err := http.Get("http://" + address + path)
	if err != nil {
		t.Fatal(err)
	}
	defer answer.Body.Close()
	text, err := io.ReadAll(answer.Body)
	if err != nil {
		t.Fatal(err)
	}
	return answer.StatusCode, string(text)
}

// WaitReady polls /readyz until the response has the given status and contains text.
func WaitReady(t *testing.T, address string, status int, text string) {
	t.Helper()
	for end := time.Now().Add(time.Minute); ; time.Sleep(20 * time.Millisecond) {
		got, body := Get(t, address, "/readyz")
		if got == status && strings.Contains(body, text) {
			return
		}
		if time.Now().After(end) {
			t.Fatalf("/readyz: %d %s, want %d %s", got, body, status, text)
		}
	}
}

// Exec runs sql and fails the test on an error.
func Exec(t *testing.T, conn *pgx.Conn, sql string) {
	t.Helper()
	if _, err := conn.Exec(t.Context(), sql); err != nil {
		t.Fatalf("%s: %v", sql, err)
	}
}
