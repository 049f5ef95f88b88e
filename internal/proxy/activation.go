package proxy

import (
	"net"
	"strconv"
	"sync"

	"github.com/coreos/go-systemd/v22/activation"
)

// activatedListeners returns the TCP listeners that systemd passed to this process by socket
// activation, keyed by their normalized address. A listener is removed from the map when it is put
// to use.
var activatedListeners = sync.OnceValues(func() (*sync.Map, error) {
	var all sync.Map
	listeners, err := activation.Listeners()
	for _, ln := range listeners {
		if ln == nil {
			continue // not a stream socket
		}
		if at, ok := ln.Addr().(*net.TCPAddr); ok {
			all.Store(listenerKey(at), ln)
		}
	}
	return &all, err
})

// listenerKey returns a map key for a listen address. All spellings of the wildcard address give
// the same key.
func listenerKey(at *net.TCPAddr) string {
	if at.IP == nil || at.IP.IsUnspecified() {
		return ":" + strconv.Itoa(at.Port)
	}
	return at.String()
}

// takeActivatedListener returns the listener that systemd opened at address, or nil if there is
// none. Each listener is returned only once.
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
