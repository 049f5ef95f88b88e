package pgproc

import "testing"

func TestParseAuxiliaryTitle(t *testing.T) {
	for title, want := range map[string]string{
		"postgres: startup \x00\x00": "startup", "postgres: 15/main: startup recovering 000000010000000000000003 waiting": "startup",
		"postgres: startup: walwriter \x00": "walwriter", "postgres: a: b: background writer": "background writer",
		"postgres: db1: startup shop 10.0.0.1(5000) idle": "", "postgres: startup shop [local] idle": "", "postgres: startup shop ::1(5000) idle": "",
		"postgres: startup: checkpointer ": "", "postgres: autovacuum worker startup": "",
		"postgres: db2: walreceiver streaming 0/5FF6000": "walreceiver", "postgres: walreceiver shop [local] idle": "",
	} {
		if got := ParseAuxiliaryTitle(title); got != want {
			t.Errorf("%q: %q, want %q", title, got, want)
		}
	}
}
