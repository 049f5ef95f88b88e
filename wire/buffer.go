package wire

// Buffer holds bytes that have been read but not yet processed. It does not own its memory: the
// caller supplies it with Attach and takes it back with Detach. The zero value is an empty buffer
// without memory. It is not safe for concurrent use.
type Buffer struct {
	mem  []byte
	r, w int
}

// Attached reports whether the buffer has memory.
func (b *Buffer) Attached() bool { return b.mem != nil }

// Attach gives the buffer its memory. It panics if the buffer already has memory.
func (b *Buffer) Attach(mem []byte) {
	if b.mem != nil {
		panic("wire: Attach to a buffer that has memory")
	}
	b.mem, b.r, b.w = mem, 0, 0
}

// Detach returns the buffer's memory and discards any unprocessed bytes.
func (b *Buffer) Detach() []byte {
	mem := b.mem
	b.mem, b.r, b.w = nil, 0, 0
	return mem
}

// Bytes returns the unprocessed bytes. The slice is valid until the next call of Space or Swap.
func (b *Buffer) Bytes() []byte { return b.mem[b.r:b.w] }

// Len returns the number of unprocessed bytes.
func (b *Buffer) Len() int { return b.w - b.r }

// Cap returns the size of the memory.
func (b *Buffer) Cap() int { return len(b.mem) }

// Space returns the free space to read into. If the end of the memory is reached, it first moves
// the unprocessed bytes to the front. The result is empty if the buffer is full.
func (b *Buffer) Space() []byte {
	if b.r == b.w {
		b.r, b.w = 0, 0
	}
	if b.w == len(b.mem) && b.r > 0 {
		copy(b.mem, b.mem[b.r:b.w])
		b.r, b.w = 0, b.w-b.r
	}
	return b.mem[b.w:]
}

// Filled records that n bytes were read into the slice from Space.
func (b *Buffer) Filled(n int) { b.w += n }

// Consume drops the first n unprocessed bytes. It panics if there are fewer, so that the bug shows
// here rather than later.
func (b *Buffer) Consume(n int) {
	if n > b.w-b.r {
		panic("wire: Consume beyond the end of the buffer")
	}
	b.r += n
}

// Swap copies the unprocessed bytes into mem, makes mem the buffer's memory and returns the old
// memory. It panics if mem is too short.
func (b *Buffer) Swap(mem []byte) (old []byte) {
	if len(mem) < b.Len() {
		panic("wire: Swap of a buffer into too little memory")
	}
	n := copy(mem, b.mem[b.r:b.w])
	old = b.mem
	b.mem, b.r, b.w = mem, 0, n
	return old
}
