package proxyproto

import (
	"net/netip"
	"strings"
	"testing"
)

const (
	tcp4Addresses = "\xc0\x00\x02\x07" + "\x0a\x00\x00\x01" + "\x30\x39\x19\x20"
	mappedIP      = "\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\xff\xff\x7f\x00\x00\x01"
	noSource      = "invalid AddrPort"
)

// headers maps a header to its source, or to "" if the header is invalid.
var headers = map[string]string{
	"PROXY TCP4 192.0.2.7 10.0.0.1 12345 6432\r\n":   "192.0.2.7:12345",
	"PROXY TCP6 2001:db8::7 ::1 1 6432\r\n":          "[2001:db8::7]:1",
	"PROXY TCP6 ::ffff:127.0.0.1 ::1 1 6432\r\n":     "127.0.0.1:1",
	"PROXY UNKNOWN\r\n":                              noSource,
	"PROXY UNKNOWN ::1 ::1 1 2\r\n":                  noSource,
	"PROXY \r\n":                                     "",
	"PROXY TCP4 ::1 ::1 1 2\r\n":                     "",
	"PROXY TCP6 fe80::1%eth0 ::1 1 2\r\n":            "",
	"PROXY TCP4 192.0.2.7 10.0.0.1 65536 6432\r\n":   "",
	"PROXY TCP4 192.0.2.7 example.org 1 6432\r\n":    "",
	"PROXY TCP4 192.0.2.7 10.0.0.1 12345 6432 x\r\n": "",
	"PROXY UNKNOWN " + strings.Repeat("x", 100):      "",
	"\x00\x00\x00\x08\x04\xd2\x16\x2f":               "", // SSLRequest

	v2Signature + "\x21\x11\x00\x0c" + tcp4Addresses:                            "192.0.2.7:12345",
	v2Signature + "\x21\x11\x00\x10" + tcp4Addresses + "\x04\x00\x01\x00":       "192.0.2.7:12345",
	v2Signature + "\x21\x21\x00\x24" + mappedIP + mappedIP + "\x00\x01\x19\x20": "127.0.0.1:1",
	v2Signature + "\x20\x11\x00\x0c" + tcp4Addresses:                            noSource,
	v2Signature + "\x21\x00\x00\x00":                                            noSource,
	v2Signature + "\x21\x12\x00\x0c" + tcp4Addresses:                            noSource, // UDP
	v2Signature + "\x21\x21\x00\x0c" + tcp4Addresses:                            "",
	v2Signature + "\x21\x41\x00\x00":                                            "",
	v2Signature + "\x22\x11\x00\x0c" + tcp4Addresses:                            "",
	v2Signature + "\x21\x11\xff\xff":                                            "",
}

func TestParse(t *testing.T) {
	for header, want := range headers {
		source, length, err := Parse([]byte(header + "\x00\x00\x00\x08"))
		if want == "" && err == nil || want != "" && (err != nil || length != len(header) || source.String() != want) {
			t.Errorf("%q: source %v, length %d, error %v; want %q", header, source, length, err, want)
		}
	}
}

// FuzzParse checks that the result does not depend on how the data is split into reads, and that
// Parse never asks for more than MaxLen bytes.
func FuzzParse(f *testing.F) {
	for header := range headers {
		f.Add([]byte(header))
	}
	f.Fuzz(func(t *testing.T, b []byte) {
		source, length, err := Parse(b)
		if length > min(len(b), MaxLen) || length == 0 && source.IsValid() || length == 0 && err == nil && len(b) >= MaxLen {
			t.Fatalf("source %v, length %d, error %v", source, length, err)
		}
		if length == 0 {
			return
		}
		for n := range length {
			if _, early, err := Parse(b[:n]); early != 0 || err != nil {
				t.Fatalf("first %d of %d bytes: length %d, error %v", n, length, early, err)
			}
		}
		if again, n, _ := Parse(b[:length]); again != source || n != length {
			t.Fatalf("without the following data: source %v, length %d; want %v, %d", again, n, source, length)
		}
	})
}

func TestClientAddr(t *testing.T) {
	for _, c := range []struct{ balancer, source, want string }{
		{"10.0.0.1:1", "192.0.2.7:2", "192.0.2.7:2"},
		{"127.0.0.1:1", "192.0.2.7:2", "192.0.2.7:2"},
		{"127.0.0.1:1", "127.0.0.5:2", "127.0.0.5:2"},
		{"10.0.0.1:1", "127.0.0.1:2", "10.0.0.1:1"},
		{"10.0.0.1:1", "[::1]:2", "10.0.0.1:1"},
		{"10.0.0.1:1", "", "10.0.0.1:1"},
		{"127.0.0.1:1", "", "0.0.0.0:1"},
		{"[::ffff:127.0.0.1]:1", "", "0.0.0.0:1"},
	} {
		source, _ := netip.ParseAddrPort(c.source)
		if got := ClientAddr(netip.MustParseAddrPort(c.balancer), source).String(); got != c.want {
			t.Errorf("balancer %s, source %q: %s, want %s", c.balancer, c.source, got, c.want)
		}
	}
}
