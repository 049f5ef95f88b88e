package route

import "testing"

var signalCalls = map[string]SignalCall{
	"SELECT pg_cancel_backend(12)":                                       {PID: 12},
	"/* a */ select PG_CATALOG.pg_terminate_backend( '12'::int4 ) AS x;": {Terminate: true, PID: 12},
	"SELECT pg_terminate_backend($1::integer)":                           {Terminate: true},
}

func TestParseSignalCall(t *testing.T) {
	for sql, want := range signalCalls {
		if got, ok := ParseSignalCall([]byte(sql)); !ok || got != want {
			t.Errorf("%s: got %+v, %v", sql, got, ok)
		}
	}
	for _, sql := range []string{
		"", "SELECT", "SELECT pg_cancel_backend(", "SELECT pg_cancel_backend(0)", "SELECT pg_cancel_backend(-1)", "SELECT pg_cancel_backend(2147483648)",
		"SELECT pg_cancel_backend(1.5)", "SELECT pg_cancel_backend(1 + 1)", "SELECT pg_cancel_backend($2)", "SELECT pg_cancel_backend(1) WHERE false",
		"SELECT pg_cancel_backend(1); SELECT 1", "SELECT public.pg_cancel_backend(1)", "SELECT pg_terminate_backend(1, 100)", "SELECT pg_cancel_backend(1::mine)",
	} {
		if got, ok := ParseSignalCall([]byte(sql)); ok {
			t.Errorf("%q was recognized as %+v", sql, got)
		}
	}
}

// FuzzParseSignalCall checks that a recognized text is no longer recognized with a second statement.
func FuzzParseSignalCall(f *testing.F) {
	for sql := range signalCalls {
		f.Add(sql)
	}
	f.Fuzz(func(t *testing.T, sql string) {
		if _, ok := ParseSignalCall([]byte(sql)); ok {
			if _, ok := ParseSignalCall([]byte(sql + "\n;SELECT 1")); ok {
				t.Errorf("%q is recognized with a second statement", sql)
			}
		}
	})
}
