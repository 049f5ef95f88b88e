package main

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"testing"

	"github.com/lsnproxy/lsnproxy/failover"
	"github.com/lsnproxy/lsnproxy/pgcluster"
	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
)

func TestFailedRejoinArchivesTheWALThatItKept(t *testing.T) {
	t.Parallel()
	const name = "00000002.history"
	cluster := pgtest.Start(t, pgcluster.Options{Settings: map[string]string{"archive_mode": "on", "archive_command": "cp %p archived-%f"}})
	n := cluster.Nodes()[0]
	r := &failover.Rejoin{Data: n.DataDir(), Bin: filepath.Dir(cluster.Program("postgres")), Command: n.Command, Log: slog.New(slog.DiscardHandler)}
	failure := errors.New("the leader is gone")

	err := runAndArchive(t.Context(), r, func(context.Context) error {
		control, err := os.ReadFile(filepath.Join(n.DataDir(), "global/pg_control"))
		pgtest.Must(t, err)
		kept := fmt.Sprintf("%s.unarchived/%d/pg_wal/", n.DataDir(), binary.NativeEndian.Uint64(control))
		pgtest.Must(t, n.Command("mkdir", "-p", kept+"archive_status").Run())
		pgtest.Must(t, n.Command("touch", kept+name, kept+"archive_status/"+name+".ready").Run())
		return failure
	})
	if _, missing := os.Stat(filepath.Join(n.DataDir(), "archived-"+name)); !errors.Is(err, failure) || missing != nil {
		t.Errorf("got %v, and for the archived file %v", err, missing)
	}
}
