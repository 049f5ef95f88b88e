package pgtest

import (
	"context"
	"encoding/binary"
	"net"
	"net/netip"
	"strings"
	"sync"
	"testing"
)

// DNS is a name server on loopback that serves the records that a test configures. It is safe for
// concurrent use.
type DNS struct {
	conn    net.PacketConn
	running sync.WaitGroup

	mu       sync.Mutex
	services map[string][]netip.AddrPort
	hosts    map[string][]netip.Addr
	silent   bool
	lookups  map[string]int
}

// DNS record types (RFC 1035, 3596 and 2782).
const (
	typeA    = 1
	typeAAAA = 28
	typeSRV  = 33
)

// NewDNS starts a name server that runs until the test ends.
func NewDNS(t testing.TB) *DNS {
	t.Helper()
	conn, err := net.ListenPacket("udp", "127.0.0.1:0")
	Must(t, err)
	d := &DNS{conn: conn, services: make(map[string][]netip.AddrPort), hosts: make(map[string][]netip.Addr), lookups: make(map[string]int)}
	d.running.Go(func() { // runs until conn is closed
		query := make([]byte, 512)
		for {
			n, from, err := conn.ReadFrom(query)
			if err != nil {
				return
			}
			if answer := d.buildResponse(query[:n]); answer != nil {
				_, _ = conn.WriteTo(answer, from)
			}
		}
	})
	t.Cleanup(func() {
		conn.Close()
		d.running.Wait()
	})
	return d
}

// Resolver returns a resolver that queries only this server.
func (d *DNS) Resolver() *net.Resolver {
	return &net.Resolver{PreferGo: true, Dial: func(ctx context.Context, _, _ string) (net.Conn, error) {
		return new(net.Dialer).DialContext(ctx, "udp", d.conn.LocalAddr().String())
	}}
}

// Serve sets the SRV records for a name to the given servers, each an IPv4 address and port. With
// no servers, the name has no records. A target's host name is derived from its address: 127.0.0.1
// becomes 127-0-0-1.example.
func (d *DNS) Serve(record string, servers ...string) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.services[record] = nil
	for _, s := range servers {
		d.services[record] = append(d.services[record], netip.MustParseAddrPort(s))
	}
}

// Host sets the addresses of a host name. With no addresses, the name does not exist.
func (d *DNS) Host(name string, addresses ...string) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.hosts[name] = nil
	for _, a := range addresses {
		d.hosts[name] = append(d.hosts[name], netip.MustParseAddr(a))
	}
}

// Silence sets whether the server ignores all queries.
func (d *DNS) Silence(on bool) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.silent = on
}

// Asked returns how many times a name was looked up.
func (d *DNS) Asked(record string) int {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.lookups[record]
}

// buildResponse returns the response to a DNS query with one question, or nil if none should be
// sent.
func (d *DNS) buildResponse(query []byte) []byte {
	var labels []string
	end := 12 // start after the 12-byte header
	for end < len(query) && query[end] != 0 {
		next := end + 1 + int(query[end])
		if next >= len(query) {
			return nil
		}
		labels, end = append(labels, string(query[end+1:next])), next
	}
	if end+5 > len(query) {
		return nil
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	kind, name := binary.BigEndian.Uint16(query[end+1:]), strings.Join(labels, ".")
	if kind != typeAAAA { // resolvers send AAAA along with A; count the lookup once
		d.lookups[name]++
	}
	if d.silent {
		return nil
	}
	var records [][]byte
	var found bool
	if kind == typeSRV {
		records, found = d.serviceRecords(name)
	} else {
		records, found = d.addressRecords(name, kind)
	}
	flags := uint16(0x8400) // flags: authoritative response
	if !found {
		flags |= 3 // NXDOMAIN
	}
	b := append([]byte(nil), query[:2]...)
	for _, v := range []uint16{flags, 1, uint16(len(records)), 0, 0} {
		b = binary.BigEndian.AppendUint16(b, v)
	}
	b = append(b, query[12:end+5]...)
	for _, data := range records {
		b = append(b, 0xc0, 12) // pointer to the name in the question
		b = binary.BigEndian.AppendUint16(b, kind)
		b = binary.BigEndian.AppendUint16(b, 1)
		b = binary.BigEndian.AppendUint32(b, 1)
		b = binary.BigEndian.AppendUint16(b, uint16(len(data)))
		b = append(b, data...)
	}
	return b
}

// addressRecords returns the data of a name's A or AAAA records. found reports whether the name has
// an address of either kind.
func (d *DNS) addressRecords(name string, kind uint16) (all [][]byte, found bool) {
	hosts, known := d.hosts[name]
	if a, err := netip.ParseAddr(strings.ReplaceAll(strings.TrimSuffix(name, ".example"), "-", ".")); !known && err == nil {
		hosts = []netip.Addr{a} // an SRV target, whose name encodes its address
	}
	for _, a := range hosts {
		if a.Is4() && kind == typeA || a.Is6() && kind == typeAAAA {
			all = append(all, a.AsSlice())
		}
	}
	return all, len(hosts) > 0
}

// serviceRecords returns the data of a name's SRV records. found reports whether there are any.
func (d *DNS) serviceRecords(record string) (all [][]byte, found bool) {
	for _, s := range d.services[record] {
		data := binary.BigEndian.AppendUint16(make([]byte, 4), s.Port()) // priority and weight are 0
		for _, label := range []string{strings.ReplaceAll(s.Addr().String(), ".", "-"), "example"} {
			data = append(append(data, byte(len(label))), label...)
		}
		all = append(all, append(data, 0))
	}
	return all, len(all) > 0
}
