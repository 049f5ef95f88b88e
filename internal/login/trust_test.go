package login

import (
	"strings"
	"testing"
)

func TestListensForIdent(t *testing.T) {
	for line, want := range map[string]bool{
		"0: 00000000:0071 00000000:0000 0A 0":                                                 true,
		"0: 00000000000000000000000000000000:0071 00000000000000000000000000000000:0000 0A 0": true,
		"0: 0100007F:1538 00000000:0000 0A 0":                                                 false,
		"0: 0100007F:9C40 0100007F:0071 01 0":                                                 false,
	} {
		if got := hasIdentPortListener(strings.NewReader("sl local_address rem_address st\n" + line + "\n")); got != want {
			t.Errorf("%s: %v", line, got)
		}
	}
}
