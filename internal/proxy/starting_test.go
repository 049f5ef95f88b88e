package proxy

import (
	"errors"
	"testing"
)

func TestStartingProxyDoesNotBlameItsConfiguration(t *testing.T) {
	var p Proxy
	for _, err := range []error{p.setMaintenance(t.Context(), 0), p.becomeOnlyVoter(t.Context())} {
		if !errors.Is(err, errStarting) {
			t.Errorf("got %v", err)
		}
	}
}
