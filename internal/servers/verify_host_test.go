package servers

import (
	"crypto/x509"
	"crypto/x509/pkix"
	"net"
	"testing"
)

func TestVerifyHost(t *testing.T) {
	ips, names := []net.IP{net.ParseIP("192.0.2.1")}, []string{"other"}
	for _, x := range []struct {
		host, commonName string
		names            []string
		ips              []net.IP
		valid            bool
	}{
		{"db", "db", nil, ips, true},
		{"db", "db", names, nil, false},
		{"db", "other", nil, ips, false},
		{"192.0.2.2", "192.0.2.2", names, nil, true},
		{"192.0.2.2", "192.0.2.2", nil, ips, false},
		{"192.0.2.2", "db", []string{"192.0.2.2"}, nil, true},
	} {
		c := &x509.Certificate{Subject: pkix.Name{CommonName: x.commonName}, DNSNames: x.names, IPAddresses: x.ips}
		if err := verifyHost(c, x.host); (err == nil) != x.valid {
			t.Errorf("%+v: %v", x, err)
		}
	}
}
