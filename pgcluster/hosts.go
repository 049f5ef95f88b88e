package pgcluster

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"runtime"
	"slices"
	"strings"

	"golang.org/x/sys/unix"
)

// Network is hosts of their own on this machine, as far as the network goes: a network
// namespace each, all of them on one bridge, which this process reaches too. It takes
// root. The kernel takes it all away when this process and those started on the hosts
// have ended.
type Network struct {
	Hosts  []*Host
	bridge *os.File // the namespace that the bridge is in
	link   string   // our interface to it; "": none yet
	files  []*os.File
}

// Host is one of them.
type Host struct {
	Address         string // its IP address
	namespace       *os.File
	partitionedFrom []*Host
}

// ErrNoHosts says that this process cannot have them: it is not root, or there is no
// ip(8).
var ErrNoHosts = errors.New("no hosts of our own here")

// NewNetwork makes n hosts, at most 200.
func NewNetwork(n int) (*Network, error) {
	w := &Network{}
	err := w.build(n)
	switch {
	case err == nil:
		return w, nil
	case errors.Is(err, os.ErrPermission), errors.Is(err, exec.ErrNotFound):
		err = fmt.Errorf("%w: %w", ErrNoHosts, err)
	default:
		err = fmt.Errorf("make %d hosts: %w", n, err)
	}
	w.Close()
	return nil, err
}

func (w *Network) build(n int) (err error) {
	pid := os.Getpid()
	subnet := fmt.Sprintf("198.18.%d.", pid%250) // RFC 2544 keeps it for tests of networks
	if w.bridge, err = w.newNamespace(); err != nil {
		return err
	}
	link := fmt.Sprintf("lsn%d", pid)
	if err := runIP("link add", link, "type veth peer name outside netns", procFDPath(w.bridge)); err != nil {
		return err
	}
	w.link = link
	if err := errors.Join(runIP("addr add", subnet+"254/24 dev", link), runIP("link set", link, "up")); err != nil {
		return err
	}
	err = inNamespace(w.bridge, func() error {
		return errors.Join(runIP("link add hub type bridge"), runIP("link set hub up"), runIP("link set outside master hub"), runIP("link set outside up"))
	})
	for i := 0; i < n && err == nil; i++ {
		err = w.addHost(fmt.Sprintf("%s%d", subnet, i+1))
	}
	return err
}

// newNamespace makes a network namespace. It lives as long as the file is open, or a process
// is in it.
func (w *Network) newNamespace() (namespace *os.File, err error) {
	err = onLockedThread(func() error {
		if err := unix.Unshare(unix.CLONE_NEWNET); err != nil {
			return fmt.Errorf("make a network namespace: %w", err)
		}
		namespace, err = os.Open("/proc/thread-self/ns/net")
		return err
	})
	if err == nil {
		w.files = append(w.files, namespace)
	}
	return namespace, err
}

// addHost adds a host to the bridge.
func (w *Network) addHost(address string) error {
	namespace, err := w.newNamespace()
	if err != nil {
		return err
	}
	h := &Host{Address: address, namespace: namespace}
	port := fmt.Sprintf("port%d", len(w.Hosts))
	err = inNamespace(w.bridge, func() error {
		return errors.Join(runIP("link add", port, "type veth peer name eth0 netns", procFDPath(namespace)), runIP("link set", port, "master hub"), runIP("link set", port, "up"))
	})
	if err != nil {
		return err
	}
	w.Hosts = append(w.Hosts, h)
	return inNamespace(namespace, func() error {
		return errors.Join(
			runIP("link set lo up"), runIP("addr add", address+"/24 dev eth0"), runIP("link set eth0 up"),
			// What a host is cut off from is dropped before it counts as arrived.
			runIP("rule add pref 100 lookup local"), runIP("rule del pref 0"),
		)
	})
}

// Start starts a program on the host.
func (h *Host) Start(cmd *exec.Cmd) error { return inNamespace(h.namespace, cmd.Start) }

// Cut has nothing pass between the host and others any more, in either direction.
// Nobody is told; what is under way comes through after Heal, if it is sent again.
func (h *Host) Cut(others ...*Host) error {
	for _, o := range others {
		if o == h || slices.Contains(h.partitionedFrom, o) {
			continue
		}
		err := errors.Join(h.dropPacketsFrom(o), o.dropPacketsFrom(h))
		if err != nil {
			return err
		}
		h.partitionedFrom, o.partitionedFrom = append(h.partitionedFrom, o), append(o.partitionedFrom, h)
	}
	return nil
}

func (h *Host) dropPacketsFrom(from *Host) error {
	return inNamespace(h.namespace, func() error { return runIP("rule add pref 10 from", from.Address, "blackhole") })
}

// Heal ends every Cut.
func (w *Network) Heal() error {
	var all error
	for _, h := range w.Hosts {
		for range h.partitionedFrom {
			all = errors.Join(all, inNamespace(h.namespace, func() error { return runIP("rule del pref 10") }))
		}
		h.partitionedFrom = nil
	}
	return all
}

// Close lets go of the hosts. What runs on them keeps them until it ends, but we
// do not reach them any more, and may have others of the same addresses.
func (w *Network) Close() {
	if w.link != "" {
		_ = runIP("link del", w.link) // fails if the kernel was faster
	}
	for _, f := range w.files {
		_ = f.Close()
	}
}

// procFDPath is how another process finds one of our open files.
func procFDPath(f *os.File) string { return fmt.Sprintf("/proc/%d/fd/%d", os.Getpid(), f.Fd()) }

// runIP runs ip(8) with words.
func runIP(words ...string) error {
	cmd := exec.Command("ip", strings.Fields(strings.Join(words, " "))...)
	if out, err := cmd.CombinedOutput(); err != nil {
		return fmt.Errorf("%s: %w: %s", strings.Join(cmd.Args, " "), err, strings.TrimSpace(string(out)))
	}
	return nil
}

// inNamespace calls f on a thread that is in a network namespace. What f starts is in it,
// too, because a child is made by the thread that asks for it.
func inNamespace(namespace *os.File, f func() error) error {
	return onLockedThread(func() error {
		if err := unix.Setns(int(namespace.Fd()), unix.CLONE_NEWNET); err != nil {
			return fmt.Errorf("enter a network namespace: %w", err)
		}
		return f()
	})
}

// onLockedThread calls f on a thread of its own, which may change its network namespace, and
// brings the thread back. One that does not come back ends.
func onLockedThread(f func() error) error {
	done := make(chan error)
	// Ends with f, which is waited for.
	go func() {
		runtime.LockOSThread()
		own, err := os.Open("/proc/thread-self/ns/net")
		if err != nil {
			done <- err
			return
		}
		defer own.Close()
		err = f()
		if back := unix.Setns(int(own.Fd()), unix.CLONE_NEWNET); back != nil {
			done <- errors.Join(err, back) // the thread ends with this goroutine, locked as it is
			return
		}
		runtime.UnlockOSThread()
		done <- err
	}()
	return <-done
}
