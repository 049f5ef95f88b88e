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

// DNS is a name server on loopback that knows what it was told.
type DNS struct {
	conn    net.PacketConn
	running sync.WaitGroup

	mu       sync.Mutex
	services map[string][]netip.AddrPort
	hosts    map[string][]netip.Addr
	silent   bool
	lookups  map[string]int
}

// Types of records (RFC 1035, 3596 and 2782).
const (
	typeA    = 1
	typeAAAA = 28
	typeSRV  = 33
)

// NewDNS answers until the test ends.
func NewDNS(t testing.TB) *DNS {
	t.Helper()
	conn, err := net.ListenPacket("udp", "127.0.0.1:0")
	Must(t, err)
	d := &DNS{conn: conn, services: make(map[string][]netip.AddrPort), hosts: make(map[string][]netip.Addr), lookups: make(map[string]int)}
	d.running.Go(func() { // until conn is closed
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

// Resolver asks this server and no other.
func (d *DNS) Resolver() *net.Resolver {
	return &net.Resolver{PreferGo: true, Dial: func(ctx context.Context, _, _ string) (net.Conn, error) {
		return new(net.Dialer).DialContext(ctx, "udp", d.conn.LocalAddr().String())
	}}
}

// Serve has the record of a service name these servers, by IPv4 address and port; none: there is no such
// record. The server at 127.0.0.1 is called 127-0-0-1.example.
func (d *DNS) Serve(record string, servers ...string) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.services[record] = nil
	for _, s := range servers {
		d.services[record] = append(d.services[record], netip.MustParseAddrPort(s))
	}
}

// Host gives a name these addresses; none: there is no such name.
func (d *DNS) Host(name string, addresses ...string) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.hosts[name] = nil
	for _, a := range addresses {
		d.hosts[name] = append(d.hosts[name], netip.MustParseAddr(a))
	}
}

// Silence has the server answer nobody, or everybody again.
func (d *DNS) Silence(on bool) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.silent = on
}

// Asked is how often a record or a name was looked up.
func (d *DNS) Asked(record string) int {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.lookups[record]
}

// buildResponse makes the answer to a message with one question.
func (d *DNS) buildResponse(query []byte) []byte {
	var labels []string
	end := 12 // of the header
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
	if kind != typeAAAA { // which is asked for beside A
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
	flags := uint16(0x8400) // an answer, with authority
	if !found {
		flags |= 3 // no such name
	}
	b := append([]byte(nil), query[:2]...)
	for _, v := range []uint16{flags, 1, uint16(len(records)), 0, 0} {
		b = binary.BigEndian.AppendUint16(b, v)
	}
	b = append(b, query[12:end+5]...)
	for _, data := range records {
		b = append(b, 0xc0, 12) // the name that was asked for
		b = binary.BigEndian.AppendUint16(b, kind)
		b = binary.BigEndian.AppendUint16(b, 1)
		b = binary.BigEndian.AppendUint32(b, 1)
		b = binary.BigEndian.AppendUint16(b, uint16(len(data)))
		b = append(b, data...)
	}
	return b
}

// addressRecords are those of a name of one kind; found tells whether it has any.
func (d *DNS) addressRecords(name string, kind uint16) (all [][]byte, found bool) {
	hosts, known := d.hosts[name]
	if a, err := netip.ParseAddr(strings.ReplaceAll(strings.TrimSuffix(name, ".example"), "-", ".")); !known && err == nil {
		hosts = []netip.Addr{a} // of a server that a service's record names
	}
	for _, a := range hosts {
		if a.Is4() && kind == typeA || a.Is6() && kind == typeAAAA {
			all = append(all, a.AsSlice())
		}
	}
	return all, len(hosts) > 0
}

// serviceRecords is the data of a service's record; found tells whether there is one.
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
