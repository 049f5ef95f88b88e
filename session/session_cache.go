package session

// boundedCache is a map whose keys clients choose. It is emptied when it is full. The zero value is an
// empty cache. It is not safe for concurrent use.
type boundedCache[K comparable, V any] struct {
	entries map[K]V
	bytes   int
}

// maxCacheBytes is the size of a boundedCache, enough for over a thousand ordinary logins.
const maxCacheBytes = 2 << 20

// cacheEntrySize estimates the bytes of an entry that is derived from a client's startup parameters,
// and so holds a few copies of the text of its key.
func cacheEntrySize(key string) int { return 1<<10 + 4*len(key) }

// put stores an entry of the given size. An entry that replaces another counts only once.
func (c *boundedCache[K, V]) put(key K, value V, size int) {
	if _, replaces := c.entries[key]; !replaces {
		if c.entries == nil || c.bytes+size > maxCacheBytes {
			c.entries, c.bytes = make(map[K]V), 0
		}
		c.bytes += size
	}
	c.entries[key] = value
}
