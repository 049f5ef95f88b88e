// Package proxyproto parses the header of the PROXY protocol, versions 1 and 2. A load balancer
// sends this header at the start of a connection to convey the address of its own client.
//
// The package does no I/O. The caller decides which peers may send a header.
package proxyproto

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"net/netip"
	"strconv"
	"strings"
)

// MaxLen is the size limit for a header. Version 2 allows 64 kB of optional fields, but load
// balancers send a few hundred bytes at most.
const MaxLen = 4096

const (
	v1Signature = "PROXY "
	v1MaxLen    = 107 // including the final CR LF

	v2Signature = "\r\n\r\n\x00\r\nQUIT\n"
	v2FixedLen  = 16 // signature, version and command, family and transport, length

	v2Local, v2Proxy = 0x20, 0x21 // the version and command byte
	v2TCP4, v2TCP6   = 0x11, 0x21 // the family and transport byte
)

// ErrNoHeader is returned by Parse for data that does not begin with a header.
var ErrNoHeader = errors.New("the connection does not begin with a PROXY protocol header")

// Parse parses the header at the start of b and returns its length. The length is 0 if b holds only
// the beginning of a header. source is the zero value if the header conveys no TCP client, as for a
// load balancer's own health check.
func Parse(b []byte) (source netip.AddrPort, length int, err error) {
	switch {
	case mayBeginWith(b, v1Signature):
		return parseV1(b)
	case mayBeginWith(b, v2Signature):
		return parseV2(b)
	}
	return source, 0, ErrNoHeader
}

// mayBeginWith reports whether b begins with signature or is a prefix of it.
func mayBeginWith(b []byte, signature string) bool {
	n := min(len(b), len(signature))
	return string(b[:n]) == signature[:n]
}

func parseV1(b []byte) (source netip.AddrPort, length int, err error) {
	line, _, complete := bytes.Cut(b[:min(len(b), v1MaxLen)], []byte("\r\n"))
	if !complete && len(b) >= v1MaxLen {
		return source, 0, fmt.Errorf("PROXY protocol header is longer than %d bytes", v1MaxLen)
	}
	if !complete {
		return source, 0, nil
	}
	fields := strings.Split(string(line), " ") // PROXY, protocol, source, destination and their ports
	if fields[1] == "UNKNOWN" {
		return source, len(line) + 2, nil
	}
	if len(fields) == 6 {
		from, sourceOK := parseV1Endpoint(fields[1], fields[2], fields[4])
		if _, destinationOK := parseV1Endpoint(fields[1], fields[3], fields[5]); sourceOK && destinationOK {
			return from, len(line) + 2, nil
		}
	}
	return source, 0, fmt.Errorf("invalid PROXY protocol header %q", line)
}

func parseV1Endpoint(protocol, address, port string) (netip.AddrPort, bool) {
	ip, ipErr := netip.ParseAddr(address)
	number, portErr := strconv.ParseUint(port, 10, 16)
	matchesProtocol := protocol == "TCP4" && ip.Is4() || protocol == "TCP6" && ip.Is6() && ip.Zone() == ""
	return netip.AddrPortFrom(ip.Unmap(), uint16(number)), ipErr == nil && portErr == nil && matchesProtocol
}

func parseV2(b []byte) (source netip.AddrPort, length int, err error) {
	if len(b) < v2FixedLen {
		return source, 0, nil
	}
	command, family := b[12], b[13]
	length = v2FixedLen + int(binary.BigEndian.Uint16(b[14:]))
	switch {
	case command != v2Local && command != v2Proxy:
		return source, 0, fmt.Errorf("invalid PROXY protocol version or command 0x%02x", command)
	case length > MaxLen:
		return source, 0, fmt.Errorf("PROXY protocol header is longer than %d bytes", MaxLen)
	case len(b) < length:
		return source, 0, nil
	case command == v2Local:
		return source, length, nil
	case family>>4 > 3 || family&0xf > 2:
		return source, 0, fmt.Errorf("invalid PROXY protocol address family 0x%02x", family)
	case family != v2TCP4 && family != v2TCP6:
		return source, length, nil
	}
	ipLen := 4
	if family == v2TCP6 {
		ipLen = 16
	}
	addresses := b[v2FixedLen:length] // source, destination, their ports, and optional fields
	if len(addresses) < 2*ipLen+4 {
		return source, 0, errors.New("PROXY protocol header is too short for its addresses")
	}
	ip, _ := netip.AddrFromSlice(addresses[:ipLen])
	return netip.AddrPortFrom(ip.Unmap(), binary.BigEndian.Uint16(addresses[2*ipLen:])), length, nil
}

// ClientAddr returns the address that stands for a client, given the load balancer's address and
// the source in its header. The result is a loopback address only if both are, because
// authentication rules trust such addresses.
func ClientAddr(balancer, source netip.AddrPort) netip.AddrPort {
	balancerIsLocal := balancer.Addr().Unmap().IsLoopback()
	switch {
	case source.IsValid() && (balancerIsLocal || !source.Addr().IsLoopback()):
		return source
	case balancerIsLocal: // the client is unknown and may be anywhere
		return netip.AddrPortFrom(netip.IPv4Unspecified(), balancer.Port())
	}
	return balancer // the client is unknown, or on the load balancer's host
}
