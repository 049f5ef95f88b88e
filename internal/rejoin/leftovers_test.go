package rejoin

import (
	"os"
	"path/filepath"
	"testing"
)

func TestReadOnlySettingIsALeftover(t *testing.T) {
	for line, want := range map[string]bool{"": false, "#default_transaction_read_only = 'on'": false, "default_transaction_read_only = 'on'": true} {
		r := &Rejoin{Data: t.TempDir()}
		if err := os.WriteFile(filepath.Join(r.Data, autoConf), []byte("work_mem = '8MB'\n"+line+"\n"), 0o600); err != nil {
			t.Fatal(err)
		}
		if got := r.HasLeftovers(); got != want {
			t.Errorf("%q: got %t", line, got)
		}
	}
}
