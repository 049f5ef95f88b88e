package handover

import (
	"errors"
	"io"
	"io/fs"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"
)

func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// newLinkPair returns both ends of a connection.
func newLinkPair(t testing.TB) (server, client *Link) {
	t.Helper()
	path := filepath.Join(t.TempDir(), "dir", "socket")
	l, err := Listen(path)
	must(t, err)
	defer l.Close()
	client, err = Dial(path)
	must(t, err)
	server, err = l.Accept()
	must(t, err)
	t.Cleanup(func() { _, _ = server.Close(), client.Close() })
	return server, client
}

// TestLink checks that messages arrive complete, in order and with their files, even if the sender
// has closed the link.
func TestLink(t *testing.T) {
	server, client := newLinkPair(t)
	if server.PeerPID != os.Getpid() || client.PeerPID != os.Getpid() {
		t.Errorf("peers %d and %d", server.PeerPID, client.PeerPID)
	}
	r, w, err := os.Pipe()
	must(t, err)
	defer r.Close()
	fd := int(w.Fd())
	long := strings.Repeat("long", 1<<20)
	go func() { // ends when all messages are sent
		_ = client.Send(Message{Kind: 'a', Body: []byte(long)})
		_ = client.Send(Message{Kind: 'b', Files: []int{fd, fd}})
		_ = client.Send(Message{Kind: 'c'})
		_ = client.Close()
	}()
	m, err := server.Receive()
	if err != nil || m.Kind != 'a' || string(m.Body) != long || len(m.Files) != 0 {
		t.Fatalf("%c, %d bytes, files %v, %v", m.Kind, len(m.Body), m.Files, err)
	}
	m, err = server.Receive()
	if err != nil || m.Kind != 'b' || len(m.Files) != 2 {
		t.Fatalf("%c, files %v, %v", m.Kind, m.Files, err)
	}
	_, err = syscall.Write(m.Files[1], []byte("through"))
	must(t, err)
	m.CloseFiles()
	_ = w.Close()
	if got, err := io.ReadAll(r); string(got) != "through" || err != nil {
		t.Errorf("the other end of the file reads %q, %v", got, err)
	}
	if m, err = server.Receive(); err != nil || m.Kind != 'c' {
		t.Errorf("%c, %v", m.Kind, err)
	}
	if _, err := server.Receive(); !errors.Is(err, io.EOF) {
		t.Errorf("after the last message: got %v, want EOF", err)
	}
}

// TestCloseRead checks that messages sent before CloseRead are received and that later sends fail.
func TestCloseRead(t *testing.T) {
	server, client := newLinkPair(t)
	must(t, client.Send(Message{Kind: 'a'}))
	server.CloseRead()
	if err := client.Send(Message{Kind: 'b'}); err == nil {
		t.Error("Send succeeded after CloseRead")
	}
	if m, err := server.Receive(); err != nil || m.Kind != 'a' {
		t.Errorf("%c, %v", m.Kind, err)
	}
	if m, err := server.Receive(); err == nil {
		t.Errorf("%c", m.Kind)
	}
}

// TestReadTimeout checks that Receive fails if the peer stays silent.
func TestReadTimeout(t *testing.T) {
	server, _ := newLinkPair(t)
	server.SetReadTimeout(time.Millisecond)
	if _, err := server.Receive(); !errors.Is(err, os.ErrDeadlineExceeded) {
		t.Error(err)
	}
}

// TestSocket checks that Listen replaces an existing socket, and that Dial treats a socket without
// a listener as missing.
func TestSocket(t *testing.T) {
	path := filepath.Join(t.TempDir(), "dir", "socket")
	if _, err := Dial(path); !errors.Is(err, fs.ErrNotExist) {
		t.Errorf("without a directory: %v", err)
	}
	first, err := Listen(path)
	must(t, err)
	second, err := Listen(path)
	must(t, err)
	must(t, first.Close())
	if link, err := Dial(path); err != nil {
		t.Errorf("closing the first listener removed the second one's socket: %v", err)
	} else {
		_ = link.Close()
	}
	_ = second.socket.Close() // leaves the file behind, as SIGKILL would
	if _, err := Dial(path); !errors.Is(err, fs.ErrNotExist) {
		t.Errorf("socket of a killed process: %v", err)
	}
	third, err := Listen(path)
	must(t, err)
	must(t, third.Close())
	if _, err := os.Lstat(path); !errors.Is(err, fs.ErrNotExist) {
		t.Errorf("left behind: %v", err)
	}
}

// TestCloseKeepingFile checks that CloseKeepingFile does not touch the path, where the new process
// may create its socket at any time. As a control, Close removes the file.
func TestCloseKeepingFile(t *testing.T) {
	path := filepath.Join(t.TempDir(), "socket")
	for _, leaves := range []bool{true, false} {
		l, err := Listen(path)
		must(t, err)
		if leaves {
			l.CloseKeepingFile()
		} else {
			must(t, l.Close())
		}
		if _, err := os.Lstat(path); (err == nil) != leaves {
			t.Errorf("leaves %v: %v", leaves, err)
		}
		if _, err := Dial(path); !errors.Is(err, fs.ErrNotExist) {
			t.Errorf("Dial after close: %v", err)
		}
	}
}

// TestDirPermissions checks that Listen and Dial refuse a directory in which other users could
// create a socket.
func TestDirPermissions(t *testing.T) {
	refused := func(what, dir string) {
		t.Helper()
		if l, err := Listen(filepath.Join(dir, "socket")); err == nil {
			_ = l.Close()
			t.Errorf("%s: Listen succeeded", what)
		}
		if _, err := Dial(filepath.Join(dir, "socket")); err == nil || errors.Is(err, fs.ErrNotExist) {
			t.Errorf("%s: Dial did not refuse the directory: %v", what, err)
		}
	}
	dir := filepath.Join(t.TempDir(), "dir")
	must(t, os.Mkdir(dir, 0o700))
	l, err := Listen(filepath.Join(dir, "socket"))
	must(t, err)
	defer l.Close()
	if info, err := os.Stat(filepath.Join(dir, "socket")); err != nil || info.Mode().Perm() != 0o600 {
		t.Errorf("the socket has %v, %v", info.Mode(), err)
	}
	must(t, os.Chmod(dir, 0o770))
	refused("others may write", dir)
	must(t, os.Chmod(dir, 0o700))
	must(t, os.Symlink(dir, dir+".link"))
	refused("a link", dir+".link")
	if os.Geteuid() == 0 { // only root can chown to another user
		foreign := filepath.Join(t.TempDir(), "foreign")
		must(t, os.Mkdir(foreign, 0o700))
		must(t, os.Chown(foreign, 12345, 12345))
		refused("another user's", foreign)
	}
}

// TestOtherUser checks that Accept rejects a process of another user that can reach the socket. It
// needs root to switch users.
func TestOtherUser(t *testing.T) {
	if path := os.Getenv("HANDOVER_ASKS"); path != "" { // this is the child, running as the other user
		conn, err := net.Dial("unix", path)
		must(t, err)
		_, err = conn.Read(make([]byte, 1))
		if !errors.Is(err, io.EOF) && !errors.Is(err, unix.ECONNRESET) {
			t.Errorf("read returned %v, want a closed connection", err)
		}
		return
	}
	if os.Geteuid() != 0 {
		return
	}
	dir, err := os.MkdirTemp("", "handover") // other users cannot access t.TempDir
	must(t, err)
	defer os.RemoveAll(dir)
	path := filepath.Join(dir, "socket")
	l, err := Listen(path)
	must(t, err)
	defer l.Close()
	must(t, os.Chmod(dir, 0o755))
	must(t, os.Chmod(path, 0o666))
	program := filepath.Join(dir, "asks")
	self, err := os.ReadFile("/proc/self/exe")
	must(t, err)
	must(t, os.WriteFile(program, self, 0o755))
	cmd := exec.Command(program, "-test.run=^TestOtherUser$")
	cmd.Dir, cmd.Env = dir, []string{"HANDOVER_ASKS=" + path}
	cmd.SysProcAttr = &syscall.SysProcAttr{Credential: &syscall.Credential{Uid: 12345, Gid: 12345}}
	done := make(chan error, 1)
	go func() { // ends when the child has been rejected
		out, err := cmd.CombinedOutput()
		if err != nil {
			err = errors.New(string(out) + err.Error())
		}
		done <- err
	}()
	if link, err := l.Accept(); err == nil {
		_ = link.Close()
		t.Error("a process of another user was accepted")
	} else if !strings.Contains(err.Error(), "12345") {
		t.Error(err)
	}
	must(t, <-done)
}

// FuzzReceive checks that any input yields a message or an error.
func FuzzReceive(f *testing.F) {
	f.Add([]byte("c\x00\x00\x00\x00\x02hi"))
	f.Add([]byte("c\x01\x00\x00\x00\x00"))
	f.Add([]byte("c\x00\xff\xff\xff\xff"))
	f.Add([]byte("c"))
	f.Fuzz(func(t *testing.T, data []byte) {
		server, client := newLinkPair(t)
		go func() { // ends when the data is written or the receiver is closed
			_, _ = client.conn.Write(data)
			_ = client.Close()
		}()
		left := len(data)
		for {
			m, err := server.Receive()
			if err != nil {
				return
			}
			if left -= headerLen + len(m.Body); left < 0 || len(m.Files) > 0 {
				t.Fatalf("%q is %d bytes and %d files more than were sent", data, -left, len(m.Files))
			}
		}
	})
}
