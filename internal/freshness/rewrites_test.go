package freshness

import (
	"testing"

	"github.com/lsnproxy/lsnproxy/internal/wal"
	"github.com/lsnproxy/lsnproxy/lsn"
	"github.com/lsnproxy/lsnproxy/route"
)

func TestRewrites(t *testing.T) {
	const otherFile, newFile, newerFile = firstFile + 1, 30000, 30001
	files := func(numbers ...uint32) (all []wal.File) {
		for _, n := range numbers {
			all = append(all, wal.File{Database: testDatabase, Number: n})
		}
		return all
	}
	writes := func(numbers ...uint32) (all []wal.Change) {
		for _, f := range files(numbers...) {
			all = append(all, wal.Change{File: f, Updates: 1})
		}
		return all
	}
	locked := []uint32{firstFile}
	addColumn := wal.Commit{Locked: locked, Changes: writes(classFile), Invalidates: true, Relations: locked}
	truncate := wal.Commit{Locked: locked, Dropped: files(firstFile), CreatesStorage: true, DropsStorage: true}
	swap := wal.Commit{Locked: locked, CreatesStorage: true, Changes: []wal.Change{{File: files(newFile)[0], Inserts: 1}}}
	newIndex := wal.Commit{Locked: locked, CreatesStorage: true, Changes: []wal.Change{{File: files(newFile)[0]}}}
	dropsMaps := wal.Commit{Changes: []wal.Change{{File: wal.File{Number: 1}, Updates: 1}}} // an unknown shared catalog
	for name, c := range map[string]struct {
		commits    []wal.Commit // they end at LSNs 2, 3 and so on
		table, any lsn.LSN
	}{
		"a write":                              {[]wal.Commit{{Changes: writes(firstFile)}}, 0, 0},
		"a new column":                         {[]wal.Commit{addColumn}, 0, 0},
		"a lock beside a write to another":     {[]wal.Commit{{Locked: locked, Changes: writes(otherFile)}}, 0, 0},
		"a lock beside a write to a new table": {[]wal.Commit{addColumn, {Locked: locked, Changes: writes(newFile)}}, 0, 0},
		"a write under a lock":                 {[]wal.Commit{{Locked: locked, Changes: writes(firstFile)}}, 2, 2},
		"a write under a lock of its view":     {[]wal.Commit{{Locked: []uint32{19999}, Changes: writes(firstFile)}}, 2, 2},
		"a new file":                           {[]wal.Commit{truncate}, 2, 2},
		"a new file after other DDL":           {[]wal.Commit{addColumn, truncate}, 3, 3},
		"a second new file":                    {[]wal.Commit{truncate, {Locked: locked, Dropped: files(newFile), CreatesStorage: true}}, 3, 3},
		"a locked write to the new file":       {[]wal.Commit{truncate, {Locked: locked, Changes: writes(newerFile)}}, 3, 3},
		"a plain write to the new file":        {[]wal.Commit{truncate, {Changes: writes(newFile)}}, 2, 2},
		"a copy under a lock":                  {[]wal.Commit{swap}, 2, 2},
		"a new index":                          {[]wal.Commit{newIndex}, 0, 0},
		"a new file after the map was dropped": {[]wal.Commit{dropsMaps, truncate}, 3, 3},
		"a locked write after all that":        {[]wal.Commit{dropsMaps, truncate, {Locked: locked, Changes: writes(newFile)}}, 4, 4},
		"a drop":                               {[]wal.Commit{{Locked: locked, Dropped: files(firstFile), DropsStorage: true}}, 2, 0},
	} {
		tracker, d := newMappedTracker(t)
		for i, commit := range c.commits {
			commit.End, commit.XID, commit.Database = lsn.LSN(2+i), 1, testDatabase
			recordAndAdvance(tracker, &commit)
		}
		of := func(name string) lsn.LSN { return d.LastRewriteOf(route.RelationKey(name)) }
		if of("t0") != c.table || d.LastRewriteOrDrop() != c.table || d.LastRewrite() != c.any || of("t1") != 0 || of("v") != c.table {
			t.Errorf("%s: table %v, view %v, other %v, any %v; want %v and any %v", name, of("t0"), of("v"), of("t1"), d.LastRewrite(), c.table, c.any)
		}
		if tracker.Start(positionAt(1)); d.LastRewriteOrDrop() != 0 || of("t0") != 0 {
			t.Errorf("%s: a new stream keeps the rewrite", name)
		}
	}
}
