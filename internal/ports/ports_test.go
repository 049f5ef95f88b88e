package ports

import (
	"net"
	"testing"
)

func TestNext(t *testing.T) {
	given := make(map[int]bool)
	for range 500 { // enough that randomly chosen ports would collide
		port := Next()
		if port < 15000 || port >= 32768 || given[port] {
			t.Errorf("port %d; given out before: %v", port, given[port])
		}
		given[port] = true
	}
}

func TestFree(t *testing.T) {
	tcp, udp := Next(), Next()
	stream, err := net.Listen("tcp4", loopbackAddress(tcp))
	if err != nil {
		t.Fatal(err)
	}
	defer stream.Close()
	packets, err := net.ListenPacket("udp4", loopbackAddress(udp))
	if err != nil {
		t.Fatal(err)
	}
	defer packets.Close()
	for port, want := range map[int]bool{tcp: false, udp: false, Next(): true} {
		if got := Free(port); got != want {
			t.Errorf("Free(%d) = %v", port, got)
		}
	}
}

func TestNextSkipsPortInUse(t *testing.T) {
	taken := Next()
	stream, err := net.Listen("tcp4", loopbackAddress(taken))
	if err != nil {
		t.Fatal(err)
	}
	defer stream.Close()
	processPorts.next-- // make Next try the same port again
	if port := Next(); port == taken || !Free(port) {
		t.Errorf("port %d is not free; %d was taken", port, taken)
	}
}

// Each allocator stands for a process. No port is in use, as when its servers are stopped.
func TestProcessesGetDifferentPorts(t *testing.T) {
	processes := make([]allocator, 100) // enough that randomly chosen blocks would collide
	owner := make(map[int]int)
	for i := range processes {
		port := processes[i].nextFree(blockCount())
		defer processes[i].reservations[0].Close()
		if other, taken := owner[port]; taken {
			t.Errorf("processes %d and %d both got port %d", other, i, port)
		}
		owner[port] = i
	}
}
