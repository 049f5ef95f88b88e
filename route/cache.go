package route

import (
	"hash/maphash"
	"sync"
	"sync/atomic"

	"github.com/lsnproxy/lsnproxy/route/internal/lex"
)

// classCache caches the classes of statements by their shape, the text without literals. Clients
// send the same few statements repeatedly with different numbers and strings. It is safe for
// concurrent use.
type classCache [classCacheSlots]struct {
	// hash of the last statement that missed in this slot; a statement is cached only on its second
	// miss in a row
	last atomic.Uint64
	text atomic.Pointer[cachedClass]
}

const (
	classCacheSlots = 512
	maxCachedText   = 8 << 10 // longer texts are never cached
)

type cachedClass struct {
	shape      string
	class      Class
	simpleRead bool

	fingerprint Fingerprint
}

var shapeSeed = maphash.MakeSeed()

// shapeBuffers avoids zeroing a buffer on the stack for each statement.
var shapeBuffers = sync.Pool{New: func() any { return new([maxCachedText]byte) }}

// classify returns the class of sql, and the cache entry if the class came from the cache.
// standard_conforming_strings must be on.
func (k *classCache) classify(sql []byte, c *Catalog) (Class, *cachedClass) {
	buf := shapeBuffers.Get().(*[maxCachedText]byte)
	defer shapeBuffers.Put(buf)
	shape, first := lex.Shape(buf[:0], sql)
	hash := maphash.Bytes(shapeSeed, shape)
	slot := &k[hash%classCacheSlots]
	if t := slot.text.Load(); t != nil && t.shape == string(shape) {
		return t.class, t
	}
	class, literal := classifyUncached(sql, true, c)
	// Texts that differ only in their literals share a cache entry, but offsets after the first
	// literal differ between them. So a class with such an offset is not cached.
	if !literal && class.At <= first && slot.last.Swap(hash) == hash {
		slot.text.Store(&cachedClass{shape: string(shape), class: class, simpleRead: Mere(shape, &class), fingerprint: FingerprintOf(sql, true)})
	}
	return class, nil
}

// KnowsMere reports whether the cache knows sql, ignoring its literals, to be a simple read (see
// Mere). It assumes that standard_conforming_strings is on. It never parses sql, which must contain
// no zero byte. The argument room is scratch space, and should be as long as sql.
func (c *Catalog) KnowsMere(sql, room []byte) bool {
	return c.LookUpRead(sql, room) != nil
}

// LookUpRead is KnowsMere, but returns the cached class, or nil. The caller must not modify it.
func (c *Catalog) LookUpRead(sql, room []byte) *Class {
	class, _ := c.IdentifyRead(sql, room)
	return class
}

// IdentifyRead is LookUpRead, but also returns the Fingerprint of a read that it finds.
func (c *Catalog) IdentifyRead(sql, room []byte) (*Class, Fingerprint) {
	if c.cache == nil || len(sql) > maxCachedText {
		return nil, Unparsable
	}
	shape, _ := lex.Shape(room[:0], sql)
	t := c.cache[maphash.Bytes(shapeSeed, shape)%classCacheSlots].text.Load()
	if t == nil || !t.simpleRead || t.shape != string(shape) {
		return nil, Unparsable
	}
	return &t.class, t.fingerprint
}
