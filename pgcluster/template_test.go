package pgcluster

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/jackc/pgx/v5"
)

// TestTemplate checks that each cluster created from a cached initdb has its own system identifier,
// has checksums and fsync enabled, and keeps streaming after a crash of its leader.
func TestTemplate(t *testing.T) {
	templates := filepath.Join(t.TempDir(), "templates")
	systems := make(map[string]bool)
	for range 3 {
		c, err := Start(t.Context(), Options{Followers: 1, Templates: templates})
		must(t, err)
		defer func() { must(t, c.Stop()) }()
		if found, err := filepath.Glob(filepath.Join(templates, "*")); err != nil || len(found) != 1 {
			t.Errorf("%q, %v, want one template", found, err)
		}
		leader := c.Leader()
		must(t, leader.Kill())
		must(t, leader.Start(t.Context()))
		must(t, c.WaitStreaming(t.Context()))
		for _, n := range c.Nodes() {
			must(t, n.withConn(t.Context(), "ask", func(conn *pgx.Conn) error {
				var system string
				var safe bool
				err := conn.QueryRow(t.Context(), "SELECT system_identifier::text, data_page_checksum_version > 0 AND current_setting('fsync')::bool FROM pg_control_system(), pg_control_init()").Scan(&system, &safe)
				if systems[system] = true; !safe {
					t.Errorf("%s has no checksums, or does not wait for the disk", n.Name())
				}
				return err
			}))
		}
	}
	if len(systems) != 3 {
		t.Errorf("systems %v, want 3", systems)
	}
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func TestSetSystemIDRejectsBadControlFile(t *testing.T) {
	dir := t.TempDir()
	must(t, os.Mkdir(filepath.Join(dir, "global"), 0o700))
	must(t, os.WriteFile(filepath.Join(dir, "global/pg_control"), make([]byte, 8192), 0o600))
	if err := setSystemID(dir, 1); err == nil {
		t.Error("took zeros for a control file")
	}
}
