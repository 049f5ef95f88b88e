package main

import (
	"runtime/debug"
	"testing"
)

// TestVersionOf checks that the version names the release, and the commit if the build information
// has it.
func TestVersionOf(t *testing.T) {
	for module, want := range map[string]string{
		"": "0.3.0-dev", "(devel)": "0.3.0-dev", "v0.2.0": "0.2.0",
		"v0.0.0-20261222010647-f914bcd0a1b2":         "0.3.0-dev+f914bcd",
		"v0.2.1-0.20261222010647-f914bcd0a1b2+dirty": "0.3.0-dev+f914bcd.dirty",
		"v0.3.0-rc.1": "0.3.0-rc.1",
	} {
		if got := versionOf("0.3.0-dev", &debug.BuildInfo{Main: debug.Module{Version: module}}); got != want {
			t.Errorf("%q: %s, want %s", module, got, want)
		}
	}
	if got := versionOf("0.3.0-dev", nil); got != "0.3.0-dev" {
		t.Errorf("without build info: %s", got)
	}
}
