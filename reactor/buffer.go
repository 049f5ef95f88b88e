//go:build linux

package reactor

import "fmt"

const maxFreeBuffers = 128 // limit on the unused buffers that a loop keeps for reuse

// Borrow acquires a buffer of Options.BufferSize bytes, for use on this loop. The caller releases
// it by calling Loop.Return.
func (l *Loop) Borrow() []byte {
	l.count.buffers.Add(1)
	last := len(l.buffers) - 1
	if last < 0 {
		return make([]byte, l.engine.options.BufferSize)
	}
	b := l.buffers[last]
	l.buffers[last] = nil
	l.buffers = l.buffers[:last]
	return b
}

// Return releases a buffer that was acquired with Loop.Borrow. b may have any length, but must
// start at the beginning of the buffer.
func (l *Loop) Return(b []byte) {
	if cap(b) != l.engine.options.BufferSize {
		panic(fmt.Sprintf("reactor: Return called with a %d-byte buffer that is not from Borrow", cap(b)))
	}
	l.count.buffers.Add(-1)
	if len(l.buffers) < maxFreeBuffers {
		l.buffers = append(l.buffers, b[:cap(b)])
	}
}
