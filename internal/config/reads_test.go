package config

import (
	"testing"
	"time"

	"github.com/lsnproxy/lsnproxy/internal/testkit/proxytest"
)

// TestShortWait checks that only reads.wait: auto enables the short wait, and an explicit 50ms does
// not.
func TestShortWait(t *testing.T) {
	for _, x := range []struct {
		yaml  string
		short bool
	}{
		{"", true},
		{"reads: {wait: auto}", true},
		{"reads: {wait: 50ms}", false},
		{"databases: [{name: d, reads: {wait: 50ms}}]", false},
		{"users: [{name: u, reads: {wait: 50ms}}]", false},
		{"users: [{name: other, reads: {wait: 1s}}]", true},
		{"reads: {wait: 1s}\nusers: [{name: u, reads: {wait: auto}}]", true},
	} {
		c := mustLoad(t, Source{Nodes: []string{"a:1"}, File: proxytest.WriteFile(t, x.yaml)})
		reads := c.readsFor("d", "u")
		if p := reads.Policy(); p.ShortWait != x.short || p.Wait != 50*time.Millisecond {
			t.Errorf("%q: short %v, wait %v", x.yaml, p.ShortWait, p.Wait)
		}
	}
}
