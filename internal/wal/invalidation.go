package wal

import (
	"math/bits"
	"slices"
)

// A catalog cache message holds a hash of the key of a catalog row that the transaction wrote
// (CatalogCacheComputeHashValue in utils/cache/catcache.c). The hash of an OID is murmurhash32,
// which can be inverted. The second column of a key adds its own hash, rotated by 8 bits. The IDs
// of the caches differ between major versions and are not used, so about one message in 2^32 is
// attributed to an OID that it does not concern.

// The second columns of the keys of two rows in pg_attribute, as they enter the hash.
var (
	systemColumnKey = bits.RotateLeft32(hashOID(0xFFFFFFFB), 8) // attnum -5, the system column cmax
	toastColumnKey  = bits.RotateLeft32(0xBE5E995E, 8)          // hashname('chunk_data'), a column of every TOAST table
)

// hashOID is PostgreSQL's murmurhash32.
func hashOID(h uint32) uint32 {
	h = (h ^ h>>16) * 0x85EBCA6B
	h = (h ^ h>>13) * 0xC2B2AE35
	return h ^ h>>16
}

// unhashOID is the inverse of hashOID.
func unhashOID(h uint32) uint32 {
	h = (h ^ h>>16) * 0x7ED1B41D
	h = (h ^ h>>13 ^ h>>26) * 0xA5CB9243
	return h ^ h>>16
}

// applyInvalidations fills the fields of c that come from the invalidation messages of its record.
func (t *transactionTracker) applyInvalidations(c *Commit, messages []byte) {
	for b := messages; len(b) > 0; b = b[invalidationSize:] {
		switch id := int8(b[0]); {
		case id >= 0:
			c.Objects = append(c.Objects, unhashOID(le.Uint32(b[8:])))
		case id == invalidationRelcache:
			file := File{Database: le.Uint32(b[4:]), Number: le.Uint32(b[8:])}
			c.Relations = append(c.Relations, file.Number)
			if _, ok := t.newFiles[file]; ok {
				delete(t.newFiles, file)
				c.CreatesStorage = true
			}
		case id == invalidationCatalog:
			c.Relations = append(c.Relations, 0)
		case id == invalidationSnapshot, id == invalidationPublication:
			// These only accompany a write to a catalog, which is among the commit's changes.
		default:
			c.Incomplete = true
		}
	}
	c.Relations, c.Objects = sortUnique(c.Relations), sortUnique(c.Objects)

	for b := messages; len(b) > 0; b = b[invalidationSize:] {
		if int8(b[0]) < 0 {
			continue
		}
		hash := le.Uint32(b[8:])
		if _, found := slices.BinarySearch(c.Relations, unhashOID(hash^systemColumnKey)); found {
			c.TablesAndSequences++
		}
		if _, found := slices.BinarySearch(c.Relations, unhashOID(hash^toastColumnKey)); found {
			c.TablesAndSequences--
		}
	}
}

func sortUnique(oids []uint32) []uint32 {
	slices.Sort(oids)
	return slices.Compact(oids)
}
