package session

import (
	"testing"
	"unsafe"
)

// TestSize: the allocator has blocks of 704 bytes, of which it needs 8 itself. The next are larger
// by 64, for each idle client.
func TestSize(t *testing.T) {
	if size := unsafe.Sizeof(session{}); size > 696 {
		t.Errorf("a session has %d bytes: what only a busy one needs belongs on its desk", size)
	}
}
