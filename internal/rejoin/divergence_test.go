package rejoin

import (
	"context"
	"encoding/binary"
	"errors"
	"hash/crc32"
	"testing"

	"github.com/lsnproxy/lsnproxy/lsn"
)

func TestChooseMethod(t *testing.T) {
	const follower, crashedFollower = "shut down in recovery", "in archive recovery"
	for _, c := range []struct {
		name, state        string
		checkpointTimeline uint32
		minRecovery, end   lsn.LSN
		want               rewindMethod
	}{
		{"leader crashed at the branch point", "in production", 2, 0, 500, changeNothing},
		{"leader crashed after it", "in production", 2, 0, 600, recoverAndRewind},
		{"leader shut down after it", "shut down", 2, 0, 600, rewindDirectly},
		{"leader stopped during crash recovery", follower, 2, 0, 600, recoverAndRewind},
		{"leader without a checkpoint, restarted as a follower", follower, 1, 300, 600, recoverAndRewind},
		{"follower received too much", crashedFollower, 2, 500, 600, truncateWAL},
		{"follower replayed too much", follower, 2, 600, 600, rewindDirectly},
		{"follower replayed too much and crashed", crashedFollower, 2, 600, 600, recoverAndRewind},
		{"follower replayed too much without a checkpoint", follower, 1, 600, 600, recoverAndRewind},
	} {
		d := divergence{
			control: controlData{state: c.state, checkpoint: 100, checkpointTimeline: c.checkpointTimeline, minRecovery: c.minRecovery},
			history: history{{id: 1, end: 200}, {id: 2, begin: 200, end: noEnd}}, last: walRecord{end: c.end}, commonTimeline: 2, branch: 500,
		}
		if c.minRecovery != 0 {
			d.control.minRecoveryTimeline = 2
		}
		if got := d.chooseMethod(); got != c.want {
			t.Errorf("%s: method %d, want %d", c.name, got, c.want)
		}
	}
}

func TestOrphansNeedARewindUnlessACleanShutdownWouldCostABaseBackup(t *testing.T) {
	for _, c := range []struct {
		state, hints, checksums string
		want                    rewindMethod
	}{
		{"shut down", "on", "0", recoverAndRewind},
		{"shut down", "off", "1", recoverAndRewind},
		{"in production", "off", "0", recoverAndRewind},
		{"shut down", "off", "0", changeNothing},
	} {
		fields := map[string]string{"wal_log_hints setting": c.hints, "Data page checksum version": c.checksums}
		d := divergence{
			control: controlData{state: c.state, fields: fields}, hasOrphans: true,
			history: history{{id: 1, end: noEnd}}, last: walRecord{end: 500}, branch: 500,
		}
		if got := d.chooseMethod(); got != c.want {
			t.Errorf("%+v: method %d", c, got)
		}
	}
}

func TestFindSegmentAfter(t *testing.T) {
	h := mustValue(parseHistory(4, "1 0/5000100\n3 0/9000000\n"))
	for name, want := range map[string]uint64{
		"000000010000000000000003": 4, "000000010000000000000004": 5, "000000010000000000000005": 5, "000000010000000000000020": 5,
		"000000030000000000000008": 9, "000000030000000000000009": 9, "00000004000000000000000A": 11,
		"000000020000000000000007": 0, NothingArchived: 0,
	} {
		if got, ok := h.findSegmentAfter(name, 16<<20); got != want || ok != (want != 0) {
			t.Errorf("after %s: %d, %v; want %d", name, got, ok, want)
		}
	}
}

func FuzzHistory(f *testing.F) {
	f.Add("1\t0/3000060\tno recovery target specified\n\n2\t0/4000000\treason\n")
	f.Fuzz(func(t *testing.T, text string) {
		if h, err := parseHistory(9, text); err == nil {
			if timeline, at := findBranch(h, h); timeline != 9 || at != noEnd {
				t.Errorf("%v branches from itself at %s on timeline %d", h, at, timeline)
			}
		}
	})
}

// FuzzWALReader writes records of any size across page and segment boundaries, reads them back, and
// then checks that a changed byte never yields a different record.
func FuzzWALReader(f *testing.F) {
	f.Add([]byte{0, 1, 40, 200, 255, 7, 16}, uint16(300), byte(1))
	f.Fuzz(func(t *testing.T, sizes []byte, position uint16, change byte) {
		format := walFormat{segmentSize: 256, pageSize: 64, alignment: 8}
		var wal []byte
		var starts []lsn.LSN
		var previous uint64
		for _, size := range append(sizes, 0) {
			record := make([]byte, recordHeaderSize+int(size))
			binary.NativeEndian.PutUint32(record, uint32(len(record)))
			binary.NativeEndian.PutUint64(record[8:], previous)
			sum := crc32.Update(crc32.Checksum(record[recordHeaderSize:], castagnoli), castagnoli, record[:20])
			binary.NativeEndian.PutUint32(record[20:], sum)
			for i, b := range record {
				if at := uint64(len(wal)); at%format.pageSize == 0 {
					header := make([]byte, format.pageHeaderSize(at))
					binary.NativeEndian.PutUint16(header[2:], uint16(min(i, pageContinues)))
					binary.NativeEndian.PutUint64(header[8:], at)
					wal = append(wal, header...)
				}
				if i == 0 {
					previous = uint64(len(wal))
					starts = append(starts, lsn.LSN(previous))
				}
				wal = append(wal, b)
			}
			wal = append(wal, make([]byte, -len(wal)&7)...)
		}
		wal = append(wal, make([]byte, -len(wal)&63)...)
		read := func() (count int) {
			w := walReader{walFormat: format, readPage: func(at uint64) ([]byte, error) {
				return wal[min(int(at), len(wal)):min(int(at)+64, len(wal))], nil
			}}
			_, err := w.readToEnd(context.Background(), 0, func(r walRecord) {
				if count >= len(starts) || r.start != starts[count] {
					t.Fatalf("record %d starts at %s", count, r.start)
				}
				count++
			})
			if err != nil && !errors.Is(err, errNoRecord) {
				t.Fatal(err)
			}
			return count
		}
		if got := read(); got != len(starts) {
			t.Fatalf("read %d of %d records", got, len(starts))
		}
		wal[int(position)%len(wal)] ^= change
		read()
	})
}

func TestCheckRewoundTo(t *testing.T) {
	for output, ok := range map[string]bool{
		"servers diverged at WAL location 0/500 on timeline 1":                     true,
		"servers diverged at WAL location 0/00000400 on timeline 1":                true,
		"servers diverged at WAL location 0/508 on timeline 1":                     false,
		"servers diverged at WAL location 0/500 on timeline 1\nno rewind required": false,
		"Done!": false,
	} {
		if err := checkRewoundTo(output, 0x500); (err == nil) != ok {
			t.Errorf("%q: %v", output, err)
		}
	}
}
