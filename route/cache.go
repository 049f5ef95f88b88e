package route

import (
	"hash/crc32"
	"sync"
	"sync/atomic"

	"github.com/lsnproxy/lsnproxy/route/internal/lex"
)

// classCache caches the classification of statements, keyed by their text without literals. Clients
// send the same few statements repeatedly with different numbers and strings. It is safe for
// concurrent use.
type classCache [classCacheSlots]struct {
	// hash of the last statement that missed in this slot; a statement is cached only on its second
	// miss in a row
	last atomic.Uint32
	text atomic.Pointer[cachedClass]
}

const (
	classCacheSlots = 512
	maxCachedText   = 8 << 10 // longer texts are never cached
	// maxCachedClassText limits the names in a cached Class. With the limits above, a cache holds at
	// most 5 MB.
	maxCachedClassText = 1 << 10
)

// textLen returns the total length of the strings in c.
func (c *Class) textLen() int {
	return len(c.Sets) + len(c.Resets) + len(c.Reads) + len(c.Empties) + len(c.Owns) + len(c.Unseen) + len(c.Name) + len(c.PinSchemas)
}

type cachedClass struct {
	shape      string
	class      Class
	simpleRead bool

	fingerprint Fingerprint
}

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// hashShape has no seed, so that the same statements share a slot, and displace each other, in every process.
func hashShape(shape []byte) uint32 { return crc32.Checksum(shape, castagnoli) }

// shapeBuffers avoids zeroing a buffer on the stack for each statement.
var shapeBuffers = sync.Pool{New: func() any { return new([maxCachedText]byte) }}

// classify classifies sql, using the cache. On a cache hit it also returns the cache entry.
// standard_conforming_strings must be on.
func (k *classCache) classify(sql []byte, c *Catalog) (Class, *cachedClass) {
	buf := shapeBuffers.Get().(*[maxCachedText]byte)
	defer shapeBuffers.Put(buf)
	shape, first := lex.AppendWithoutLiterals(buf[:0], sql)
	hash := hashShape(shape)
	slot := &k[hash%classCacheSlots]
	if t := slot.text.Load(); t != nil && t.shape == string(shape) {
		return t.class, t
	}
	class, literal := classifyUncached(sql, true, c)
	// Statements that differ only in their literals share a cache entry, but their byte offsets
	// differ after the first literal. So the result is not cached if its offset (Class.At) lies
	// after the first literal.
	if !literal && class.At <= first && class.textLen() <= maxCachedClassText && slot.last.Swap(hash) == hash {
		slot.text.Store(&cachedClass{shape: string(shape), class: class, simpleRead: Mere(shape, &class), fingerprint: FingerprintOf(sql, true)})
	}
	return class, nil
}

// KnowsMere reports whether sql, ignoring its literals, is cached as a simple read: a read that
// neither uses nor leaves session state. It never parses sql, which must contain no zero byte. It
// assumes that standard_conforming_strings is on. The second argument is a scratch buffer, which
// should be as long as sql.
func (c *Catalog) KnowsMere(sql, room []byte) bool {
	return c.LookUpRead(sql, room) != nil
}

// LookUpRead returns the cached classification of sql if it is a read that neither uses nor leaves
// session state, and otherwise nil. The caller must not modify the result. The arguments are as for
// KnowsMere.
func (c *Catalog) LookUpRead(sql, room []byte) *Class {
	class, _ := c.IdentifyRead(sql, room)
	return class
}

// IdentifyRead returns the cached classification and the fingerprint of sql if it is a read that
// neither uses nor leaves session state. Otherwise the class is nil. The arguments are as for
// KnowsMere.
func (c *Catalog) IdentifyRead(sql, room []byte) (*Class, Fingerprint) {
	if c.cache == nil || len(sql) > maxCachedText {
		return nil, Unparsable
	}
	shape, _ := lex.AppendWithoutLiterals(room[:0], sql)
	t := c.cache[hashShape(shape)%classCacheSlots].text.Load()
	if t == nil || !t.simpleRead || t.shape != string(shape) {
		return nil, Unparsable
	}
	return &t.class, t.fingerprint
}
