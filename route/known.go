package route

import (
	"hash/maphash"
	"sync"
	"sync/atomic"

	"github.com/lsnproxy/lsnproxy/route/internal/lex"
)

// classCache holds the classes of texts that a Catalog was asked about, by their shapes: clients send
// the same few again and again, with other numbers and strings in them. Any goroutine may use it.
type classCache [classCacheSlots]struct {
	last atomic.Uint64 // the hash of the shape that was last not known: only what comes again is kept
	text atomic.Pointer[cachedClass]
}

const (
	classCacheSlots = 512
	maxCachedText   = 8 << 10 // a longer text is always read
)

type cachedClass struct {
	shape      string
	class      Class
	simpleRead bool
}

var shapeSeed = maphash.MakeSeed()

// shapeBuffers avoids zeroing a buffer on the stack for each statement.
var shapeBuffers = sync.Pool{New: func() any { return new([maxCachedText]byte) }}

// classify is Classify for standard_conforming_strings.
func (k *classCache) classify(sql []byte, c *Catalog) Class {
	buf := shapeBuffers.Get().(*[maxCachedText]byte)
	defer shapeBuffers.Put(buf)
	shape, first := lex.Shape(buf[:0], sql)
	hash := maphash.Bytes(shapeSeed, shape)
	slot := &k[hash%classCacheSlots]
	if t := slot.text.Load(); t != nil && t.shape == string(shape) {
		return t.class
	}
	class, literal := classifyUncached(sql, true, c)
	// Behind the first literal, places differ from text to text.
	if !literal && class.At <= first && slot.last.Swap(hash) == hash {
		slot.text.Store(&cachedClass{shape: string(shape), class: class, simpleRead: Mere(shape, &class)})
	}
	return class
}

// KnowsMere reports whether sql is like a text that Classify has lately found to be a Mere read, with
// standard_conforming_strings on. It reads no text that it does not know. sql must hold no zero byte.
// room is written to, and should be as long as sql.
func (c *Catalog) KnowsMere(sql, room []byte) bool {
	return c.LookUpRead(sql, room) != nil
}

// LookUpRead is KnowsMere, but returns the cached class, or nil. The caller must not modify it.
func (c *Catalog) LookUpRead(sql, room []byte) *Class {
	if c.cache == nil || len(sql) > maxCachedText {
		return nil
	}
	shape, _ := lex.Shape(room[:0], sql)
	t := c.cache[maphash.Bytes(shapeSeed, shape)%classCacheSlots].text.Load()
	if t == nil || !t.simpleRead || t.shape != string(shape) {
		return nil
	}
	return &t.class
}
