package session

import (
	"testing"
	"unsafe"
)

// TestSize checks that a session fits the allocator's 768-byte size class, including its 8-byte
// header. The next size class would cost 128 more bytes per idle client.
func TestSize(t *testing.T) {
	if size := unsafe.Sizeof(session{}); size > 760 {
		t.Errorf("a session has %d bytes: move fields that only an active request needs to requestState", size)
	}
}
