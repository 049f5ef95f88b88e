package election

import (
	"crypto/rand"
	"encoding/binary"
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"time"

	"go.etcd.io/bbolt"
	pb "go.etcd.io/raft/v3/raftpb"
	"google.golang.org/protobuf/proto"
)

// diskStore stores the Raft state, the Raft log and the bootstrap state in one bbolt file. A successful
// write survives a crash.
type diskStore struct{ db *bbolt.DB }

var (
	metaBucket   = []byte("meta")
	entryBucket  = []byte("entries") // keyed by the 8-byte big-endian index
	bootstrapKey = []byte("founding")
	hardStateKey = []byte("hard")
	snapshotKey  = []byte("snapshot")
)

// openDiskStore opens or creates the election's state file in dir and returns its contents. A new file
// gets a random number, which the proxy uses as its Raft ID. A proxy that loses the file therefore
// stops being a voter.
func openDiskStore(dir string) (*diskStore, storedState, error) {
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return nil, storedState{}, err
	}
	path := filepath.Join(dir, "election.db")
	db, err := bbolt.Open(path, 0o600, &bbolt.Options{Timeout: time.Second})
	if err != nil {
		return nil, storedState{}, fmt.Errorf("open %s (is another process using it?): %w", path, err)
	}
	d := &diskStore{db}
	k, err := d.load()
	if err != nil {
		db.Close()
		return nil, storedState{}, fmt.Errorf("%s: %w", path, err)
	}
	return d, k, nil
}

func (d *diskStore) close() error { return d.db.Close() }

// newRandomID returns a random, nonzero 63-bit number for use as a unique ID.
func newRandomID() uint64 {
	var b [8]byte
	rand.Read(b[:]) // never fails
	return binary.BigEndian.Uint64(b[:])>>1 | 1
}

func (d *diskStore) load() (k storedState, err error) {
	err = d.db.Update(func(tx *bbolt.Tx) error {
		meta, err := tx.CreateBucketIfNotExists(metaBucket)
		if err != nil {
			return err
		}
		entries, err := tx.CreateBucketIfNotExists(entryBucket)
		if err != nil {
			return err
		}
		if meta.Get(bootstrapKey) == nil {
			if err := meta.Put(bootstrapKey, mustMarshalJSON(bootstrapState{Number: newRandomID()})); err != nil {
				return err
			}
		}
		k, err = loadStoredState(meta, entries)
		return err
	})
	return k, err
}

func loadStoredState(meta, entries *bbolt.Bucket) (k storedState, err error) {
	if err := json.Unmarshal(meta.Get(bootstrapKey), &k.bootstrap); err != nil {
		return k, err
	}
	if b := meta.Get(snapshotKey); b != nil {
		k.snapshot = new(pb.Snapshot)
		if err := proto.Unmarshal(b, k.snapshot); err != nil {
			return k, err
		}
		if err := validateRaftSnapshot(k.snapshot); err != nil {
			return k, err
		}
	}
	if b := meta.Get(hardStateKey); b != nil {
		k.hardState = new(pb.HardState)
		if err := proto.Unmarshal(b, k.hardState); err != nil {
			return k, err
		}
	}
	next := k.snapshot.GetMetadata().GetIndex() + 1
	err = entries.ForEach(func(_, b []byte) error {
		e := new(pb.Entry)
		if err := proto.Unmarshal(b, e); err != nil {
			return err
		}
		if e.GetIndex() != next {
			return fmt.Errorf("found log entry %d, expected %d", e.GetIndex(), next)
		}
		if _, err := decodeEntry(e); err != nil {
			return err
		}
		next++
		k.entries = append(k.entries, e)
		return nil
	})
	return k, err
}

// write applies all writes in one durable transaction.
func (d *diskStore) write(all []diskWrite) error {
	if len(all) == 0 {
		return nil
	}
	return d.db.Update(func(tx *bbolt.Tx) error {
		meta, entries := tx.Bucket(metaBucket), tx.Bucket(entryBucket)
		for _, w := range all {
			if err := w.applyTo(meta, entries); err != nil {
				return err
			}
		}
		return nil
	})
}

func (w diskWrite) applyTo(meta, entries *bbolt.Bucket) error {
	if w.bootstrap != nil {
		if err := meta.Put(bootstrapKey, mustMarshalJSON(w.bootstrap)); err != nil {
			return err
		}
	}
	if w.snapshot != nil {
		if err := meta.Put(snapshotKey, mustMarshalProto(w.snapshot)); err != nil {
			return err
		}
		index := w.snapshot.GetMetadata().GetIndex()
		if err := deleteEntries(entries, func(i uint64) bool { return w.clearEntries || i <= index }); err != nil {
			return err
		}
	}
	if len(w.entries) > 0 {
		first := w.entries[0].GetIndex()
		if err := deleteEntries(entries, func(i uint64) bool { return i >= first }); err != nil {
			return err
		}
	}
	for _, e := range w.entries {
		if err := entries.Put(binary.BigEndian.AppendUint64(nil, e.GetIndex()), mustMarshalProto(e)); err != nil {
			return err
		}
	}
	if w.hardState != nil {
		return meta.Put(hardStateKey, mustMarshalProto(w.hardState))
	}
	return nil
}

// deleteEntries deletes the entries whose index satisfies match.
func deleteEntries(entries *bbolt.Bucket, match func(uint64) bool) error {
	var keys [][]byte
	_ = entries.ForEach(func(key, _ []byte) error {
		if match(binary.BigEndian.Uint64(key)) {
			keys = append(keys, append([]byte(nil), key...))
		}
		return nil
	})
	for _, key := range keys {
		if err := entries.Delete(key); err != nil {
			return err
		}
	}
	return nil
}
