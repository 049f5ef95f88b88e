package rejoin

import (
	"errors"
	"os"
	"path/filepath"
	"testing"

	"github.com/lsnproxy/lsnproxy/pgcluster"
)

func TestEmptyTablespaceIsLeftToAnOperator(t *testing.T) {
	s := newTestServer(t, pgcluster.Options{})
	theirs, ours := filepath.Join(s.leader.DataDir(), "../space"), s.path("../space")
	for _, dir := range []string{theirs, ours} {
		s.chown(os.Mkdir(dir, 0o700), mustValue(filepath.Rel(s.node.DataDir(), dir)))
	}
	query(t, s.leader, "CREATE TABLESPACE space LOCATION '"+theirs+"'")
	must(t, os.Symlink(ours, s.path("pg_tblspc/"+query(t, s.leader, "SELECT oid FROM pg_tablespace WHERE spcname = 'space'"))))
	r := s.newRejoin()
	r.MayDiscard = func(DivergedCommit) bool { return true }
	query(t, s.leader, "CREATE TEMP TABLE brief TABLESPACE space AS SELECT 1")
	must(t, r.CheckSource(soon(t))) // a reboot may empty a tablespace for temporary files
	query(t, s.leader, "CREATE TABLE spacious TABLESPACE space AS SELECT generate_series(1, 1000)")
	for _, err := range []error{r.CheckSource(soon(t)), r.Run(soon(t))} {
		if !errors.Is(err, ErrMissingVolume) {
			t.Errorf("without the volume: %v", err)
		}
	}
	if !WasRefused(r.Data) {
		t.Error("an agent would start the server")
	}
	r.MayDiscard = nil
	must(t, r.Run(soon(t)))
	if _, err := os.Stat(s.path(query(t, s.leader, "SELECT pg_relation_filepath('spacious')"))); err != nil {
		t.Errorf("the operator's rejoin has not copied the table: %v", err)
	}
}

func TestEmptyWALDirectoryIsNoEmptyBacklog(t *testing.T) {
	r := &Rejoin{Data: t.TempDir()}
	must(t, os.Mkdir(r.Data+"/pg_wal", 0o700))
	if err := r.KeepLedWAL(soon(t)); !errors.Is(err, ErrMissingVolume) {
		t.Error(err)
	}
}
