package main

import (
	"net"
	"os"
	"os/exec"
	"testing"
	"time"

	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
)

// TestWatchdog: systemd is told again and again that the proxy lives.
func TestWatchdog(t *testing.T) {
	awaitNotification := fakeSystemd(t)
	t.Setenv("WATCHDOG_USEC", "100000")
	startLsnproxy(t, "serve", "--node", "127.0.0.1:1", "--listen", "127.0.0.1:0", "--http", "")
	awaitNotification("READY=1")
	for range 3 {
		awaitNotification("WATCHDOG=1")
	}
}

// TestActivation: a socket that was opened for the proxy is taken, so that a client who came before
// the proxy is served; the other port it opens itself.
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
	// As by systemd, LISTEN_PID is the process that becomes the proxy, and the first socket is number 3.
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
		t.Errorf("who came before the proxy is answered %q, %v", answer, err)
	}
}
