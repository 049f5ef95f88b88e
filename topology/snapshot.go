package topology

import (
	"encoding/binary"
	"slices"
)

// Snapshot is the result of pg_current_snapshot(): every transaction below Xmax has ended, except
// those in Running. On a follower Running is always empty, because GetSnapshotData
// (storage/ipc/procarray.c) stores those xids in the subtransaction array. In the zero Snapshot no
// transaction has ended.
type Snapshot struct {
	Xmax    uint64
	Running []uint64
}

// ParseSnapshot decodes the binary format of pg_snapshot_send (utils/adt/xid8funcs.c): a count,
// xmin, xmax, and the running transactions between them. ok is false if the length is wrong.
func ParseSnapshot(b []byte) (s Snapshot, ok bool) {
	if len(b) < 20 || len(b) != 20+8*int(binary.BigEndian.Uint32(b)) {
		return s, false
	}
	s.Xmax = binary.BigEndian.Uint64(b[12:])
	s.Running = slices.Grow(s.Running, (len(b)-20)/8)
	for b = b[20:]; len(b) > 0; b = b[8:] {
		s.Running = append(s.Running, binary.BigEndian.Uint64(b))
	}
	return s, true
}

// Passed reports whether every transaction below xmax has ended in this snapshot.
func (here *Snapshot) Passed(xmax uint64) bool {
	return here.Xmax >= xmax && !slices.ContainsFunc(here.Running, func(xid uint64) bool { return xid < xmax })
}

// Behind returns the transaction IDs below the argument xmax that have not ended in this snapshot.
// These are the running transactions, and all IDs from the snapshot's own Xmax upward. It stops
// adding IDs of the second kind once the result is longer than the given limit.
func (here *Snapshot) Behind(xmax uint64, most int) []uint64 {
	var xids []uint64
	for _, xid := range here.Running {
		if xid < xmax {
			xids = append(xids, xid)
		}
	}
	for xid := here.Xmax; xid < xmax && len(xids) <= most; xid++ {
		xids = append(xids, xid)
	}
	return xids
}
