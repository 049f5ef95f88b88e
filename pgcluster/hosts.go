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

// Network is a set of simulated hosts on this machine. Each is a network namespace, and all are
// connected to one bridge, which this process can also reach. Creating a Network requires root. The
// kernel removes it when this process and the processes started on the hosts have exited.
type Network struct {
	Hosts  []*Host
	bridge *os.File // the namespace that the bridge is in
	link   string   // this process's interface to the bridge; "" until it is created
	files  []*os.File
}

// Host is one simulated host of a Network.
type Host struct {
	Address         string // the host's IP address
	namespace       *os.File
	partitionedFrom []*Host
}

// ErrNoHosts means that this process cannot create network namespaces: it is not root, or ip(8) is
// missing.
var ErrNoHosts = errors.New("cannot create network namespaces")

// NewNetwork creates a network of n hosts. n must not exceed 200.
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
	subnet := fmt.Sprintf("198.18.%d.", pid%250) // RFC 2544 reserves this range for network tests
	w.bridge, err = w.newNamespace()
	if err != nil {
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

// newNamespace creates a network namespace, which exists as long as the returned file is open or a
// process runs in it.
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

// addHost creates a host with the given address and connects it to the bridge.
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
			// Move the local routing rule after Cut's blackhole rules, so that those also drop
			// incoming packets.
			runIP("rule add pref 100 lookup local"), runIP("rule del pref 0"),
		)
	})
}

// Start starts a program on the host.
func (h *Host) Start(cmd *exec.Cmd) error { return inNamespace(h.namespace, cmd.Start) }

// Cut partitions the host from the others: packets are silently dropped in both directions.
// Retransmitted data arrives after Heal.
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

// Heal removes all partitions made by Cut.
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

// Close releases the hosts. A host exists until its processes exit, but this process can no longer
// reach it, and a new Network may reuse its address.
func (w *Network) Close() {
	if w.link != "" {
		_ = runIP("link del", w.link) // fails if the kernel has already removed the link
	}
	for _, f := range w.files {
		_ = f.Close()
	}
}

// procFDPath returns the /proc path by which another process can open f.
func procFDPath(f *os.File) string { return fmt.Sprintf("/proc/%d/fd/%d", os.Getpid(), f.Fd()) }

// runIP runs ip(8). Each of the words may hold several space-separated arguments.
func runIP(words ...string) error {
	cmd := exec.Command("ip", strings.Fields(strings.Join(words, " "))...)
	if out, err := cmd.CombinedOutput(); err != nil {
		return fmt.Errorf("%s: %w: %s", strings.Join(cmd.Args, " "), err, strings.TrimSpace(string(out)))
	}
	return nil
}

// inNamespace calls f on a thread that is in the given network namespace. Processes that f starts
// inherit the namespace from that thread.
func inNamespace(namespace *os.File, f func() error) error {
	return onLockedThread(func() error {
		if err := unix.Setns(int(namespace.Fd()), unix.CLONE_NEWNET); err != nil {
			return fmt.Errorf("enter a network namespace: %w", err)
		}
		return f()
	})
}

// onLockedThread calls f on a dedicated thread, whose network namespace f may change, and then
// restores the namespace. If that fails, the thread is discarded.
func onLockedThread(f func() error) error {
	done := make(chan error)
	// The goroutine ends after f returns, and the caller waits for it.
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
			done <- errors.Join(err, back) // the thread is still locked, so it exits with this goroutine
			return
		}
		runtime.UnlockOSThread()
		done <- err
	}()
	return <-done
}
