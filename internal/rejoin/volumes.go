package rejoin

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"path/filepath"
)

// ErrMissingVolume means that a tablespace or the WAL directory has none of the server's files.
var ErrMissingVolume = errors.New("mount that volume, also in the agent's container; if they are lost, run lsnproxy clone --replace")

// checkLinkedDirsHaveData returns ErrMissingVolume if the local WAL directory is empty, or a tablespace in which the
// other server has tables. One for temporary files may be on a disk that a reboot empties.
func (s *leaderConn) checkLinkedDirsHaveData(ctx context.Context, h *localServer) error {
	for _, link := range listLinks(h.data) {
		if h.holdsServerData(link) {
			continue
		}
		needed := true
		if link != h.path("pg_wal") {
			if err := s.conn.QueryRow(ctx, hasTablesQuery, filepath.Base(link), fmt.Sprintf("PG_%d_", h.major)).Scan(&needed); err != nil {
				return err
			}
		}
		if needed {
			return newMissingVolumeError(link)
		}
	}
	return nil
}

func newMissingVolumeError(link string) error {
	target, _ := readLink(link) // it may be a mount point instead
	return fmt.Errorf("the server's files in %s are missing: %w", cmp.Or(target, link), ErrMissingVolume)
}

// hasTablesQuery takes a tablespace's OID and the prefix of the version's directory. The names of temporary tables begin with t.
const hasTablesQuery = `SELECT EXISTS (SELECT FROM pg_ls_dir('pg_tblspc/' || $1::text, true, false) AS version,
 pg_ls_dir(CASE WHEN starts_with(version, $2) THEN concat_ws('/', 'pg_tblspc', $1, version) END, true, false) AS db,
 pg_ls_dir(CASE WHEN db ~ '^[0-9]+$' THEN concat_ws('/', 'pg_tblspc', $1, version, db) END, true, false) AS file WHERE file ~ '^[0-9]')`
