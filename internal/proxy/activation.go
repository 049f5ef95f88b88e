package proxy

import (
	"net"
	"strconv"
	"sync"

	"github.com/coreos/go-systemd/v22/activation"
)

// activatedListeners are the listening TCP sockets that systemd has opened for this process, by their
// addresses. Who listens at one of these takes it out.
var activatedListeners = sync.OnceValues(func() (*sync.Map, error) {
	var all sync.Map
	listeners, err := activation.Listeners()
	for _, ln := range listeners {
		if ln == nil {
			continue // not a stream
		}
		if at, ok := ln.Addr().(*net.TCPAddr); ok {
			all.Store(listenerKey(at), ln)
		}
	}
	return &all, err
})

// listenerKey is an address as one key, in whatever way "everywhere" is written.
func listenerKey(at *net.TCPAddr) string {
	if at.IP == nil || at.IP.IsUnspecified() {
		return ":" + strconv.Itoa(at.Port)
	}
	return at.String()
}

// takeActivatedListener returns the socket that systemd has opened at the address; nil: there is none.
func takeActivatedListener(address string) (net.Listener, error) {
	all, err := activatedListeners()
	if err != nil {
		return nil, err
	}
	at, err := net.ResolveTCPAddr("tcp", address)
	if err != nil {
		return nil, err
	}
	ln, found := all.LoadAndDelete(listenerKey(at))
	if !found {
		return nil, nil
	}
	return ln.(net.Listener), nil
}
