package agent

import (
	"errors"
	"os"
	"path/filepath"
	"testing"
)

// On a full disk, a file can be written only where it already has a block.
func TestGuardNeedsNoNewSpace(t *testing.T) {
	text := []byte(`{"node": "n1", "timeout": 1}`)
	for _, asLink := range []bool{false, true} {
		data := t.TempDir()
		signal, target := filepath.Join(data, guardFile), filepath.Join(data, guardTarget)
		must(t, writeStandbySignal(data, text, asLink))
		first, err := os.Open(signal) // while it is open, no other file gets its number
		must(t, err)
		defer first.Close()

		must(t, errors.Join(removeStandbySignal(data), removeStandbySignal(data)))
		if _, ok := readGuard(data, "n1"); ok || readServerState(data).hasStandbySignal {
			t.Errorf("link %v: the guard is not removed", asLink)
		}
		must(t, writeStandbySignal(data, text, false))
		was, err := first.Stat()
		is, err2 := os.Stat(signal)
		if must(t, errors.Join(err, err2)); !os.SameFile(was, is) {
			t.Errorf("link %v: the guard is a new file", asLink)
		}

		must(t, os.Mkdir(target, 0o700))
		err = writeStandbySignal(data, text, asLink)
		if _, ok := readGuard(data, "n1"); err == nil || !ok {
			t.Errorf("link %v: after a write that gave %v, the guard exists: %v", asLink, err, ok)
		}
	}
}
