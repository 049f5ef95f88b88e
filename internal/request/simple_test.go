package request

import (
	"regexp"
	"testing"

	"github.com/lsnproxy/lsnproxy/wire"
)

// FuzzAnsweredBy checks that the shortcut accepts a response only if it consists of whole messages
// of the expected types.
func FuzzAnsweredBy(f *testing.F) {
	message := func(types string) (b []byte) {
		for _, typ := range []byte(types) {
			b = wire.AppendEmpty(b, typ)
		}
		return wire.AppendReadyForQuery(b, wire.Idle)
	}
	for _, types := range []string{"TC", "TDDC", "12TDC", "2C", "2DC", "TDNC", "DTC", "TCD", "2E", "TCZTC", "TDSC", ""} {
		f.Add(message(types))
		f.Add(message(types)[1:])
		f.Add(append(message(types), 0))
	}
	f.Add(wire.AppendReadyForQuery(message("TC")[:2*wire.HeaderLen], wire.InTx))
	patterns := map[string]*regexp.Regexp{}
	for _, before := range []string{"T", "2", "2T", "12", "12T"} {
		patterns[before+"CZ"] = regexp.MustCompile("^" + before + "D*CZ$")
	}
	f.Fuzz(func(t *testing.T, data []byte) {
		var types, last []byte
		rest := data
		for typ, size, ok, _ := wire.Header(rest); ok && size <= len(rest); typ, size, ok, _ = wire.Header(rest) {
			types, last, rest = append(types, typ), rest[:size], rest[size:]
		}
		for due, pattern := range patterns {
			want := pattern.Match(types) && len(rest) == 0 && string(wire.Body(last)) == "I"
			if got := (&SimpleRead{expectedTypes: due}).IsCompleteResponse(data); got != want {
				t.Errorf("%q where %s is due: %t", data, due, got)
			}
		}
	})
}
