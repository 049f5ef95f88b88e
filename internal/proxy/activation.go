package proxy

import (
	"net"
	"strconv"
	"sync"

	"github.com/coreos/go-systemd/v22/activation"
)

// activated are the listening TCP sockets that systemd has opened for this process, by their
// addresses. Who listens at one of these takes it out.
var activated = sync.OnceValues(func() (*sync.Map, error) {
	var all sync.Map
	listeners, err := activation.Listeners()
	for _, ln := range listeners {
		if ln == nil {
			continue // not a stream
		}
		if at, ok := ln.Addr().(*net.TCPAddr); ok {
			all.Store(place(at), ln)
		}
	}
	return &all, err
})

// place is an address as one key, in whatever way "everywhere" is written.
func place(at *net.TCPAddr) string {
	if at.IP == nil || at.IP.IsUnspecified() {
		return ":" + strconv.Itoa(at.Port)
	}
	return at.String()
}

// activatedAt returns the socket that systemd has opened at the address; nil: there is none.
func activatedAt(address string) (net.Listener, error) {
	all, err := activated()
	if err != nil {
		return nil, err
	}
	at, err := net.ResolveTCPAddr("tcp", address)
	if err != nil {
		return nil, err
	}
	ln, found := all.LoadAndDelete(place(at))
	if !found {
		return nil, nil
	}
	return ln.(net.Listener), nil
}
