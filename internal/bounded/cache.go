// Package bounded has a cache whose size clients cannot increase.
package bounded

// Cache is a map whose keys clients choose. It is emptied when it is full. The zero value is an
// empty cache. It is not safe for concurrent use.
type Cache[K comparable, V any] struct {
	entries map[K]V
	bytes   int
}

// MaxBytes is the size of a Cache, enough for over a thousand ordinary logins.
const MaxBytes = 2 << 20

// EntrySize estimates the bytes of an entry that is derived from a client's startup parameters,
// and so holds a few copies of the text of its key.
func EntrySize(key string) int { return 1<<10 + 4*len(key) }

// Get returns the value for a key, or the zero value.
func (c *Cache[K, V]) Get(key K) V { return c.entries[key] }

// Put stores an entry of the given size. An entry that replaces another counts only once.
func (c *Cache[K, V]) Put(key K, value V, size int) {
	if _, replaces := c.entries[key]; !replaces {
		if c.entries == nil || c.bytes+size > MaxBytes {
			c.entries, c.bytes = make(map[K]V), 0
		}
		c.bytes += size
	}
	c.entries[key] = value
}
