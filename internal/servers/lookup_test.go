package servers

import (
	"context"
	"fmt"
	"net"
	"net/netip"
	"testing"
	"testing/synctest"
	"time"
)

// TestSlowNameServer checks which addresses a connection gets, and how long it waits for them, as
// DNS becomes slow, fails and recovers. The clock is simulated.
func TestSlowNameServer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const silent, timeout = 5 * time.Second, 2 * time.Second
		notFound, failure := &net.DNSError{IsNotFound: true}, &net.DNSError{IsTemporary: true}
		type step struct {
			name     string
			delay    time.Duration
			response string
			err      error
			want     string
			wantWait time.Duration
		}
		responses := make(chan step, 1)
		c := hostCache{patience: lookupPatience, query: func(context.Context, string) ([]netip.Addr, error) {
			s := <-responses
			time.Sleep(s.delay)
			if s.err != nil {
				return nil, s.err
			}
			return []netip.Addr{netip.MustParseAddr(s.response)}, nil
		}}
		for _, s := range []step{
			{"slow from the start", silent, "10.0.0.1", nil, "[]", timeout},
			{"the abandoned lookup has finished", silent, "10.0.0.2", nil, "[10.0.0.1]", 0},
			{"a slow lookup updates the address", 0, "10.0.0.2", nil, "[10.0.0.2]", 0},
			{"fast DNS takes effect at once", 0, "10.0.0.3", nil, "[10.0.0.3]", 0},
			{"failure", 0, "", failure, "[10.0.0.3]", 0},
			{"slow again", silent, "10.0.0.3", nil, "[10.0.0.3]", lookupPatience},
			{"recovery", 0, "10.0.0.3", nil, "[10.0.0.3]", 0},
			{"the name is removed", 0, "", notFound, "[]", 0},
			{"a failure does not bring it back", 0, "", failure, "[]", 0},
		} {
			responses <- s
			ctx, cancel := context.WithTimeout(t.Context(), timeout)
			start := time.Now()
			found, err := c.lookUpAddresses(ctx, "db")
			cancel()
			if got, waited := fmt.Sprint(found), time.Since(start); got != s.want || waited != s.wantWait || (err != nil) != (got == "[]") {
				t.Errorf("%s: got %s, %v after %v; want %s after %v", s.name, got, err, waited, s.want, s.wantWait)
			}
			time.Sleep(2 * silent)
		}
	})
}

func TestHostCacheIsBounded(t *testing.T) {
	var c hostCache
	for i := range 2 * maxCachedHosts {
		c.getOrCreateEntryLocked(fmt.Sprint("db", i))
	}
	if len(c.entries) != maxCachedHosts {
		t.Errorf("%d entries, want %d", len(c.entries), maxCachedHosts)
	}
}

// TestDialAny checks that a connection succeeds wherever the listening address is in the list.
func TestDialAny(t *testing.T) {
	ln, err := net.Listen("tcp", "127.0.0.2:0")
	if err != nil {
		t.Fatal(err)
	}
	defer ln.Close()
	_, port, _ := net.SplitHostPort(ln.Addr().String())
	for _, ips := range [][]string{{"127.0.0.2", "127.0.0.3"}, {"127.0.0.3", "127.0.0.2", "127.0.0.4"}, {"127.0.0.3", "127.0.0.4", "127.0.0.2"}} {
		c, err := dialFirstReachableIP(t.Context(), ips, port)
		if err != nil || c.RemoteAddr().String() != ln.Addr().String() {
			t.Fatalf("%v: got %v, %v", ips, c, err)
		}
		c.Close()
	}
	if _, err := dialFirstReachableIP(t.Context(), []string{"127.0.0.3", "127.0.0.4"}, port); fmt.Sprint(err) != "dial tcp 127.0.0.3:"+port+": connect: connection refused" {
		t.Errorf("without a listener: %v", err)
	}
}
