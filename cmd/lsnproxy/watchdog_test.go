package main

import (
	"net"
	"os"
	"os/exec"
	"testing"
	"time"

	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
)

// TestWatchdog checks that the proxy sends watchdog notifications to systemd repeatedly.
func TestWatchdog(t *testing.T) {
	awaitNotification := fakeSystemd(t)
	t.Setenv("WATCHDOG_USEC", "100000")
	startLsnproxy(t, "serve", "--node", "127.0.0.1:1", "--listen", "127.0.0.1:0", "--http", "")
	awaitNotification("READY=1")
	for range 3 {
		awaitNotification("WATCHDOG=1")
	}
}

// TestActivation checks that the proxy uses a socket from systemd's socket activation, and so
// serves a client that connected before the proxy started. The proxy opens the HTTP port itself.
func TestActivation(t *testing.T) {
	socket, err := net.Listen("tcp", "127.0.0.1:0")
	pgtest.Must(t, err)
	defer socket.Close()
	file, err := socket.(*net.TCPListener).File()
	pgtest.Must(t, err)
	defer file.Close()
	early, err := net.Dial("tcp", socket.Addr().String())
	pgtest.Must(t, err)
	defer early.Close()
	// As with systemd, LISTEN_PID is the proxy's PID and the first socket is file descriptor 3.
	cmd := exec.Command("sh", "-c", `export LISTEN_PID=$$ LISTEN_FDS=1; exec lsnproxy "$@"`, "sh",
		"serve", "--node", "127.0.0.1:1", "--http", "127.0.0.1:0", "--listen", socket.Addr().String())
	cmd.ExtraFiles = []*os.File{file}
	p := startCommand(t, cmd)
	p.awaitLine(`msg=serving .*clients=` + socket.Addr().String())
	_, err = early.Write([]byte{0, 0, 0, 8, 4, 210, 22, 47}) // SSLRequest
	pgtest.Must(t, err)
	pgtest.Must(t, early.SetReadDeadline(time.Now().Add(time.Minute)))
	answer := make([]byte, 1)
	if _, err := early.Read(answer); err != nil || answer[0] != 'N' {
		t.Errorf("the client that connected before the start got %q, %v", answer, err)
	}
}
