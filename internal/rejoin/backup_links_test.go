package rejoin

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/fstest"

	"github.com/lsnproxy/lsnproxy/internal/pgops"
	"github.com/lsnproxy/lsnproxy/pgcluster"
	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
)

func TestSkippedFiles(t *testing.T) {
	backup := fstest.MapFS{"base/5/16387": {}, "pg_tblspc/9/PG_15_202209061/5/16390": {}}
	for line, lacksData := range map[string]bool{
		`WARNING:  could not verify checksum in file "./base/5/16387"`:      false,
		`WARNUNG:  Prüfsumme in Datei »/t/PG_15_202209061/5/16390«`:         false,
		`WARNING:  skipping special file "/u/PG_15_202209061/5"`:            true,
		`WARNING:  skipping special file "./base"`:                          true,
		`WARNING:  skipping special file "./base/16384"`:                    true,
		`WARNING:  skipping special file "./base/5/16400.1"`:                true,
		`WARNING:  skipping special file "./pg_multixact/members"`:          true,
		`WARNING:  skipping special file "/mnt/PG_15_202209061/16384"`:      true,
		`WARNUNG:  überspringe besondere Datei »./base/16384«`:              true,
		`ATTENTION:  ignore le fichier spécial « ./pg_xact »`:               true,
		`WARNING:  skipping special file "./base/notes"`:                    false,
		`WARNING:  skipping special file "./base.old"`:                      false,
		`WARNING:  skipping special file "./global-settings.conf"`:          false,
		`WARNING:  skipping special file "./conf.d/base/1"`:                 false,
		`23456/23456 kB (100%), 1/1 tablespace`:                             false,
		`NOTICE:  all required WAL segments have been archived`:             false,
		`WARNING:  skipping special file "/mnt/PG_15_202209061/5/readme.1"`: false,
	} {
		if _, err := checkSkippedFiles(line+"\n", backup); (err != nil) != lacksData {
			t.Errorf("%s: %v", line, err)
		}
	}
}

func TestCopyThatLacksALinkedDatabaseIsDiscarded(t *testing.T) {
	pgtest.Long(t)
	t.Parallel()
	u := newUnattended(t, 1, nil)
	leader, n := u.cluster.Nodes()[0], u.cluster.Nodes()[1]
	must(t, leader.Set(soon(t), "client_min_messages", "error"))
	dir := filepath.Join(leader.DataDir(), "base", "1")
	moved := leader.DataDir() + "-template1"
	must(t, os.Rename(dir, moved))
	must(t, os.Symlink(moved, dir))
	must(t, n.Stop(pgcluster.Fast))
	o := CloneOptions{Replace: true, NoStart: true}
	if err := u.newRejoin(n, leader).Clone(soon(t), o); err == nil || !strings.Contains(err.Error(), `"./base/1"`) {
		t.Fatalf("with the link: %v", err)
	}
	_, err := os.Stat(filepath.Join(n.DataDir(), "base", "1", "PG_VERSION"))
	must(t, err)

	must(t, os.Remove(dir))
	must(t, os.Rename(moved, dir))
	must(t, u.newRejoin(n, leader).Clone(soon(t), o))
}

func TestCloneStoresNoPasswordFromAPasswordFile(t *testing.T) {
	pgtest.Long(t)
	t.Parallel()
	u := newUnattended(t, 1, nil)
	leader, n := u.cluster.Nodes()[0], u.cluster.Nodes()[1]
	must(t, n.Stop(pgcluster.Fast))
	for _, e := range mustValue(os.ReadDir(n.DataDir())) {
		must(t, os.RemoveAll(filepath.Join(n.DataDir(), e.Name())))
	}
	r := u.newRejoin(n, leader)
	passfile := n.DataDir() + ".pgpass"
	must(t, (&localServer{Rejoin: r, data: leader.DataDir()}).writeFile(passfile, []byte("*:*:*:*:secret\n")))
	r.Source = append(mustValue(parseLeaderConninfo(r.Source)).Without("password"), pgops.Keyword{Name: "passfile", Value: passfile}).String()
	must(t, r.Clone(soon(t), CloneOptions{Name: "new", NoStart: true}))
	conf := string(mustValue(os.ReadFile(filepath.Join(n.DataDir(), autoConf))))
	if strings.Contains(conf, "secret") || strings.Contains(conf, "client_min_messages") || !strings.Contains(conf, passfile) {
		t.Errorf("want only the password file in:\n%s", conf)
	}
}
