package login

import "maps"

// boundedMap is a map with a maximum size, for keys that clients choose. When it is full, a new key
// evicts an arbitrary entry. It is not safe for concurrent use, and must be made by newBoundedMap.
type boundedMap[K comparable, V any] struct {
	entries map[K]V
	limit   int
}

func newBoundedMap[K comparable, V any](limit int) boundedMap[K, V] {
	return boundedMap[K, V]{entries: make(map[K]V), limit: limit}
}

// get returns the value for key, or the zero value.
func (m *boundedMap[K, V]) get(key K) V { return m.entries[key] }

// set stores value under key. If key is new and the map is full, it first evicts an arbitrary entry.
func (m *boundedMap[K, V]) set(key K, value V) {
	if _, present := m.entries[key]; !present && m.isFull() {
		for other := range m.entries {
			delete(m.entries, other)
			break
		}
	}
	m.entries[key] = value
}

func (m *boundedMap[K, V]) isFull() bool { return len(m.entries) >= m.limit }

func (m *boundedMap[K, V]) delete(key K) { delete(m.entries, key) }

// deleteFunc deletes the entries for which del returns true.
func (m *boundedMap[K, V]) deleteFunc(del func(K, V) bool) { maps.DeleteFunc(m.entries, del) }
