package wal

import (
	"errors"
	"math"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/lsnproxy/lsnproxy/lsn"
)

func checkCommits(t testing.TB, got []Commit, want ...Commit) {
	t.Helper()
	if diff := cmp.Diff(want, got); diff != "" {
		t.Fatalf("commits (-want +got):\n%s", diff)
	}
}

// addTransactions writes n transactions with records of random lengths between them.
func (b *builder) addTransactions(n int) []Commit {
	rng := rand.New(rand.NewPCG(1, b.BlockSize))
	var commits []Commit
	for i := range uint32(n) {
		xid := b.NextXID + i
		b.addInsert(xid, 100+i)
		b.addFiller(29 + rng.IntN(3*int(b.BlockSize)))
		end := b.addCompletion(xactCommit, xid)
		commits = append(commits, Commit{End: end, XID: xid, Database: testDatabase, Changes: insertedOnce(100 + i)})
	}
	return commits
}

func TestBlockAndChunkSizes(t *testing.T) {
	for _, blockSize := range []uint64{1 << 10, 8 << 10, 64 << 10} {
		b := newBuilder(blockSize, 1000)
		want := b.addTransactions(int(256 << 10 / blockSize))
		for _, chunk := range []int{1, 3, 23, 1000, int(blockSize), len(b.bytes)} {
			_, got, err := decodeChunks(t, b.Config, b.bytes, chunk)
			if err != nil {
				t.Fatalf("block size %d, chunks of %d: %v", blockSize, chunk, err)
			}
			checkCommits(t, got, want...)
		}
	}
}

// TestPositionAtBoundaries places a commit record and a switch record at every
// distance from the end of a page and of a segment.
func TestPositionAtBoundaries(t *testing.T) {
	for pages := range 2 {
		for space := 0; space <= 64; space += recordAlignment {
			begin := func() *builder {
				b := newBuilder(8192, 1000)
				b.addFiller(8192 - shortPageHeaderSize - space + pages*(8192-shortPageHeaderSize))
				return b
			}
			b := begin()
			end := b.addCompletion(xactCommit, 1000)
			_, got := b.decode(t)
			checkCommits(t, got, Commit{End: end, XID: 1000})
			// The insert position of an idle server includes the next page header.
			b.beginPage(0, 0)
			if token := lsn.Normalize(b.position(), b.SegmentSize); token != end {
				t.Errorf("the commit ends at %s, but its token is %s", end, token)
			}

			b = begin()
			b.addRecord(rmXLOG, xlogSwitch, 0, nil)
			b.decode(t)
			end = b.addCompletion(xactCommit, 1000)
			_, got = b.decode(t)
			checkCommits(t, got, Commit{End: end, XID: 1000})
		}
	}
}

func TestPositionWaitsForTheWholeRecord(t *testing.T) {
	b := newBuilder(8192, 1000)
	before := b.addFiller(100)
	b.addCompletion(xactCommit, 1000, make([]uint32, 5000)...)
	d, commits, err := decodeChunks(t, b.Config, b.bytes[:len(b.bytes)-recordAlignment], 1000)
	if err != nil || len(commits) > 0 || d.Position() != before {
		t.Errorf("got error %v, commits %v and position %s, want position %s", err, commits, d.Position(), before)
	}
}

// TestStartAtEveryPage checks that a commit after the start is never lost, and is
// either exact or Incomplete.
func TestStartAtEveryPage(t *testing.T) {
	b := newBuilder(1024, 1000)
	all := b.addTransactions(100)
	for offset := 0; offset < len(b.bytes); offset += 1024 {
		c := b.Config
		c.Start += lsn.LSN(offset)
		first := slices.IndexFunc(all, func(commit Commit) bool { return commit.End > c.Start })
		c.NextXID = all[first].XID + 1
		_, got, err := decodeChunks(t, c, b.bytes[offset:], 700)
		if err != nil {
			t.Fatalf("from %s: %v", c.Start, err)
		}
		i := slices.IndexFunc(got, func(commit Commit) bool { return commit.End == all[first].End })
		if i < 0 || !got[i].Incomplete || got[i].XID == 0 && !got[i].Invalidates {
			t.Fatalf("from %s: no incomplete commit at %s", c.Start, all[first].End)
		}
		checkCommits(t, got[i+1:], all[first+1:]...)
	}
}

func TestInvalidInput(t *testing.T) {
	const first, segment = shortPageHeaderSize, 2 * 8192
	for name, damage := range map[string]func(*builder){
		"record data":         func(b *builder) { b.bytes[first+30]++ },
		"record header":       func(b *builder) { b.bytes[first+4]++ },
		"continued data":      func(b *builder) { b.bytes[8192+100]++ },
		"zero length":         func(b *builder) { clear(b.bytes[first : first+4]) },
		"zero first page":     func(b *builder) { clear(b.bytes[:8192]) },
		"magic changes":       func(b *builder) { le.PutUint16(b.bytes[8192:], 0xD110) },
		"page flags":          func(b *builder) { b.bytes[8192+3] = 1 },
		"no continuation":     func(b *builder) { b.bytes[8192+2] = 0 },
		"continuation length": func(b *builder) { b.bytes[8192+16]++ },
		"recycled page":       func(b *builder) { b.bytes[8192+11]-- },
		"segment size":        func(b *builder) { le.PutUint32(b.bytes[segment+32:], 16<<20) },
		"block size":          func(b *builder) { le.PutUint32(b.bytes[segment+36:], 4096) },
		"previous LSN":        func(b *builder) { b.previous -= 8; b.addFiller(100) },
		"block ID":            func(b *builder) { b.addRecord(rmHeap, 0, 1000, []byte{maxBlockID + 1}) },
		"block without file":  func(b *builder) { b.addRecord(rmHeap, 0, 1000, []byte{0, blockSameRelation, 0, 0, 0, 0, 0, 0}) },
		"data length":         func(b *builder) { b.addRecord(rmHeap, 0, 1000, []byte{blockIDDataShort, 2, 0}) },
	} {
		b := newBuilder(8192, 1000)
		b.addFiller(100)
		b.addFiller(20000)
		b.decode(t)
		damage(b)
		b.addCompletion(xactCommit, 1000)
		d, commits, err := decodeChunks(t, b.Config, b.bytes, 4096)
		if !errors.Is(err, ErrCorrupt) || len(commits) > 0 {
			t.Errorf("%s: got error %v and commits %v", name, err, commits)
		}
		if again := d.Write(b.bytes, nil); again != err {
			t.Errorf("%s: the next call returned %v", name, again)
		}
	}
}

func TestUnknownVersion(t *testing.T) {
	b := newBuilder(8192, 1000)
	b.magic = 0xD1FF
	b.addFiller(100)
	_, _, err := decodeChunks(t, b.Config, b.bytes, 4096)
	if version, ok := errors.AsType[*VersionError](err); !ok || version.Magic != 0xD1FF {
		t.Errorf("got %v", err)
	}
}

func TestInvalidConfig(t *testing.T) {
	for _, c := range []Config{
		{},
		{BlockSize: 8000, SegmentSize: 1 << 24},
		{BlockSize: 8192, SegmentSize: 3 << 20},
		{BlockSize: 8192, SegmentSize: 1 << 24, Start: 8200},
	} {
		if _, err := NewDecoder(c); err == nil {
			t.Errorf("no error for %+v", c)
		}
	}
}

func TestUnknownRecords(t *testing.T) {
	for _, kind := range [][2]uint8{
		{128, 0},
		{rmLogicalMessage + 1, 0},
		{rmXLOG, xlogUnusedF0},
		{rmTransaction, 0x70},
		{rmStorage, 0x30},
		{rmStandby, 0x30},
		{rmDatabase, 0},
		{rmTablespace, 0},
		{rmRelMap, 0},
		{rmHeap, heapInsert},
		{rmHeap, heapInPlace},
		{rmXLOG, xlogPageImage},
		{rmGeneric, 0},
		{rmHeap2, heap2MultiInsert},
	} {
		b := newBuilder(8192, 1000)
		at := b.addRecord(kind[0], kind[1], 1001, nil)
		other := b.addCompletion(xactCommit, 1002)
		end := b.addCompletion(xactCommit, 1000, 1001)
		_, got := b.decode(t)
		checkCommits(t, got, Commit{End: at, Incomplete: true}, Commit{End: other, XID: 1002}, Commit{End: end, XID: 1000, Incomplete: true})
	}

	b := newBuilder(8192, 1000)
	end := b.addRecord(rmTransaction, xactCommit|xactHasInfo, 1000, encodeMainData(encodeWords(0, 0, 1<<9)))
	_, got := b.decode(t)
	checkCommits(t, got, Commit{End: end, XID: 1000, Incomplete: true, Invalidates: true})
}

func TestPageWrites(t *testing.T) {
	written := []Change{{File: File{testDatabase, 100}}}
	b := newBuilder(8192, 1000)
	b.addRecord(rmGeneric, 0, 1000, encodeBlock(100))
	want := []Commit{{End: b.addCompletion(xactCommit, 1000), XID: 1000, Database: testDatabase, Changes: written}}
	for _, end := range []lsn.LSN{
		b.addRecord(rmGeneric, 0, 0, encodeBlock(100)),
		b.addRecord(rmXLOG, xlogPageImage, 0, encodeBlock(100)),
		b.addRecord(rmHeap, heapInPlace, 0, encodeBlock(100)),
		b.addRecord(rmHeap, heapInPlace, 1001, encodeBlock(100)),
	} {
		want = append(want, Commit{End: end, InPlace: true, Database: testDatabase, Changes: written})
	}
	b.addCompletion(xactAbort, 1001)
	_, got := b.decode(t)
	checkCommits(t, got, want...)
}

func TestInvalidationMessages(t *testing.T) {
	for id, want := range map[int8]Commit{
		0:                       {Objects: []uint32{100}},
		invalidationCatalog:     {Relations: []uint32{0}},
		invalidationSnapshot:    {},
		invalidationPublication: {},
		-3:                      {Incomplete: true},
		-7:                      {Incomplete: true},
	} {
		b := newBuilder(8192, 1000)
		data := encodeWords(0, 0, xinfoInvalidations, 1, uint32(uint8(id)), testDatabase, hashOID(100), 0)
		want.End, want.XID, want.Invalidates = b.addRecord(rmTransaction, xactCommit|xactHasInfo, 1000, encodeMainData(data)), 1000, true
		_, got := b.decode(t)
		checkCommits(t, got, want)
	}
}

func TestFileCreatedBeforeTheTransactionHasAnID(t *testing.T) {
	b := newBuilder(8192, 1000)
	b.addRecord(rmStorage, storageCreate, 0, encodeMainData(encodeWords(1663, testDatabase, 100, 0)))
	commit := func(xid, relation uint32) lsn.LSN {
		data := encodeWords(0, 0, xinfoInvalidations, 1, relcacheMessage, testDatabase, relation, 0)
		return b.addRecord(rmTransaction, xactCommit|xactHasInfo, xid, encodeMainData(data))
	}
	other, end := commit(1001, 200), commit(1000, 100)
	_, got := b.decode(t)
	checkCommits(t, got,
		Commit{End: other, XID: 1001, Invalidates: true, Relations: []uint32{200}},
		Commit{End: end, XID: 1000, Invalidates: true, Relations: []uint32{100}, CreatesStorage: true})
}

// TestTransactionIDsWrapAround passes the stream's first ID twice.
func TestTransactionIDsWrapAround(t *testing.T) {
	b := newBuilder(8192, 10)
	var old uint32 = math.MaxUint32 - 10
	want := []Commit{{End: b.addCompletion(xactCommit, old), XID: old, Incomplete: true}}
	for i := range uint32(9) {
		xid := 10 + i<<30
		b.addInsert(xid, 100)
		want = append(want, Commit{End: b.addCompletion(xactCommit, xid), XID: xid, Database: testDatabase, Changes: insertedOnce(100)})
	}
	_, got := b.decode(t)
	checkCommits(t, got, want...)
}

func TestHugeRecords(t *testing.T) {
	b := newBuilder(8192, 1000)
	b.addFiller(5 * maxBuffered)
	b.addRecord(rmHeap, heapInsert, 1000, slices.Concat(encodeBlock(100), encodeMainData(make([]byte, 2*maxBuffered))))
	exact := b.addCompletion(xactCommit, 1000)
	cut := b.addCompletion(xactCommit, 1001, make([]uint32, maxBuffered/4)...)
	d, got := b.decode(t)
	checkCommits(t, got,
		Commit{End: exact, XID: 1000, Database: testDatabase, Changes: insertedOnce(100)},
		Commit{End: cut, XID: 1001, Incomplete: true, Invalidates: true})
	if n := cap(d.reader.buffer); n > 2*maxBuffered {
		t.Errorf("the buffer has %d bytes", n)
	}
	b.bytes[4*maxBuffered+100]++
	if _, _, err := decodeChunks(t, b.Config, b.bytes, 128<<10); !errors.Is(err, ErrCorrupt) {
		t.Errorf("damage after the buffered part: got %v", err)
	}
}

func TestMemoryLimits(t *testing.T) {
	for name, exceed := range map[string]func(*builder){
		"transactions": func(b *builder) {
			for i := range uint32(maxTransactions + 10) {
				b.addInsert(1001+i, 200)
			}
		},
		"changes": func(b *builder) {
			for i := range uint32(maxChanges + 10) {
				b.addInsert(1001, 200+i)
			}
		},
		"new files": func(b *builder) {
			for i := range uint32(maxNewFiles + 10) {
				b.addRecord(rmStorage, storageCreate, 0, encodeMainData(encodeWords(1663, testDatabase, 200+i, 0)))
			}
		},
	} {
		b := newBuilder(8192, 1000)
		b.addInsert(1000, 100)
		exceed(b)
		b.addInsert(1e6, 100)
		lost, exact := b.addCompletion(xactCommit, 1000), b.addCompletion(xactCommit, 1e6)
		d, got := b.decode(t)
		checkCommits(t, got,
			Commit{End: lost, XID: 1000, Incomplete: true},
			Commit{End: exact, XID: 1e6, Database: testDatabase, Changes: insertedOnce(100)})
		if tr := &d.tracker; len(tr.open) > 20 || tr.changes > 20 || len(tr.newFiles) > 20 {
			t.Errorf("%s: %d transactions, %d changes and %d files remain", name, len(tr.open), tr.changes, len(tr.newFiles))
		}
	}
}

func TestManyFilesInOneTransaction(t *testing.T) {
	const files, rounds = 1000, 20
	b := newBuilder(8192, 1000)
	for i := range uint32(files * rounds) {
		b.addInsert(1000, 100+i%files)
	}
	if d, _ := b.decode(t); d.tracker.changes > 3*files {
		t.Errorf("%d changes are stored for %d files", d.tracker.changes, files)
	}
	want := Commit{End: b.addCompletion(xactCommit, 1000), XID: 1000, Database: testDatabase}
	for i := range uint32(files) {
		want.Changes = append(want.Changes, Change{File: File{testDatabase, 100 + i}, Inserts: rounds})
	}
	_, got := b.decode(t)
	checkCommits(t, got, want)
}

func TestCountsSaturate(t *testing.T) {
	c := Change{Inserts: math.MaxUint32 - 1, Updates: 1}
	c.addCounts(Change{Inserts: 5, Updates: 2, Deletes: 3})
	if want := (Change{Inserts: math.MaxUint32, Updates: 3, Deletes: 3}); c != want {
		t.Errorf("got %+v", c)
	}
}

// TestNoAllocationPerRecord decodes 64 concurrent transactions with subtransactions,
// aborts and records that span pages.
func TestNoAllocationPerRecord(t *testing.T) {
	const runs, chunk = 20, 128 << 10
	b := newBuilder(8192, 1000)
	for xid := uint32(2000); len(b.bytes) < 2*(runs+1)*chunk; xid += 2 {
		b.addInsert(xid, 100)
		b.addInsert(xid+1, 101+xid%7)
		b.addFiller(29 + int(xid%300))
		b.addCompletion([]uint8{xactCommit, xactCommit, xactAbort}[xid%3], xid-128, xid-127)
	}
	rest := b.bytes[runs*chunk:]
	d, _, err := decodeChunks(t, b.Config, b.bytes[:runs*chunk], chunk)
	commits := 0
	allocations := testing.AllocsPerRun(runs, func() {
		err = d.Write(rest[:chunk], func(*Commit) { commits++ })
		rest = rest[chunk:]
	})
	if err != nil || allocations > 0 || commits < 100*runs {
		t.Errorf("%v allocations per %d bytes, %d commits, error %v", allocations, chunk, commits, err)
	}
}

// checkChunkIndependence checks that the result does not depend on how the input is split.
func checkChunkIndependence(t *testing.T, c Config, wal []byte, chunk uint8) {
	whole, want, wantErr := decodeChunks(t, c, wal, max(1, len(wal)))
	split, got, gotErr := decodeChunks(t, c, wal, int(chunk)+1)
	if (gotErr == nil) != (wantErr == nil) || split.Position() != whole.Position() {
		t.Fatalf("in chunks: %v at %s; at once: %v at %s", gotErr, split.Position(), wantErr, whole.Position())
	}
	checkCommits(t, got, want...)
	last := c.Start
	for _, commit := range got {
		if commit.End <= last || commit.End > whole.Position() {
			t.Fatalf("a commit ends at %s, after one at %s; the position is %s", commit.End, last, whole.Position())
		}
		last = commit.End
	}
	changes := 0
	for _, tx := range whole.tracker.open {
		changes += len(tx.changes)
	}
	if changes != whole.tracker.changes {
		t.Fatalf("%d changes are stored and %d counted", changes, whole.tracker.changes)
	}
}

func FuzzPages(f *testing.F) {
	b := newBuilder(1024, 1000)
	b.addInsert(1000, 100)
	b.addFiller(1000)
	b.addCompletion(xactCommit, 1000)
	f.Add(b.bytes, uint8(7))
	f.Fuzz(func(t *testing.T, wal []byte, chunk uint8) { checkChunkIndependence(t, b.Config, wal, chunk) })
}

// FuzzRecords gives arbitrary records a valid CRC, so that they reach the parsers.
// The input is a sequence of resource manager, info, ID, body length and body.
func FuzzRecords(f *testing.F) {
	encode := func(manager, info uint8, body []byte) []byte {
		return append([]byte{manager, info, 9, uint8(len(body))}, body...)
	}
	commit := encodeWords(0, 0, 0x11F, testDatabase, 1663, 1, 10, 1, 1663, testDatabase, 100, 0, 1, relcacheMessage, testDatabase, 100, 0, 9)
	f.Add(slices.Concat(
		encode(rmStorage, storageCreate, encodeMainData(encodeWords(1663, testDatabase, 100, 0))),
		encode(rmHeap2, heap2MultiInsert, slices.Concat(encodeBlock(100), encodeMainData(encodeWords(3<<16)))),
		encode(rmStandby, standbyRunningXacts, encodeMainData(encodeWords(0, 0, 0, 11, 9, 8))),
		encode(rmTransaction, xactCommitPrepared|xactHasInfo, encodeMainData(commit)),
	), uint8(7))
	f.Fuzz(func(t *testing.T, input []byte, chunk uint8) {
		b := newBuilder(1024, 8)
		b.magic = formats[int(chunk)%len(formats)].magic
		for len(input) >= 4 && len(b.bytes) < 64<<10 {
			end := min(4+int(input[3]), len(input))
			b.addRecord(input[0], input[1], uint32(input[2]), input[4:end])
			input = input[end:]
		}
		checkChunkIndependence(t, b.Config, b.bytes, chunk)
	})
}
