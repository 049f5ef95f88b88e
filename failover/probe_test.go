package failover

import "testing"

func TestIsOwnAddress(t *testing.T) {
	for _, c := range []struct {
		host, own string
		here      bool
	}{
		{"10.0.0.1", "10.0.0.1", true},
		{"10.0.0.2", "10.0.0.1", false},
		{"127.0.0.1", "10.0.0.1", true},
		{"::1", "10.0.0.1", true},
		{"localhost", "10.0.0.1", true},
		{"/run/postgresql", "10.0.0.1", true},
		{"127.0.1.1", "127.0.1.1", true},
		{"127.0.1.2", "127.0.1.1", false}, // several servers on one host, each with its own loopback address
		{"", "10.0.0.1", false},
	} {
		if got := isOwnAddress(c.host, c.own); got != c.here {
			t.Errorf("from %q, at %q: %v", c.host, c.own, got)
		}
	}
}
