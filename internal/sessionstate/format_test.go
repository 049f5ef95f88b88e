package sessionstate

import (
	"bytes"
	"encoding/json"
	"net/netip"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/google/go-cmp/cmp/cmpopts"

	"github.com/lsnproxy/lsnproxy/internal/auth"
)

// firstReleaseState returns the stateJSON that testdata/first_release.json encodes.
func firstReleaseState() *stateJSON {
	of := func(s string) *byteString { return &byteString{s} }
	return &stateJSON{
		Version: 1, PID: 1<<30 + 7, Key: byteString{"\x00\x7f\x80\xff"}, Begun: time.Date(2026, 3, 1, 12, 0, 0, 5e8, time.UTC),
		User: byteString{"jos\xe9"}, Database: byteString{"shop"}, Params: []paramJSON{{byteString{"options"}, byteString{"-c geqo=off"}}}, Triggers: true,
		Secret: auth.Carried{Password: "pencil", MD5: "md5" + strings.Repeat("0", 32), Keys: []auth.CarriedKeys{
			{Salt: []byte("salt"), Iterations: 4096, Client: []byte("client key"), Server: []byte("server key")},
		}},
		Variables: []paramJSON{{byteString{"consistency"}, byteString{"strong"}}},
		Tokens:    Tokens{Token: "7312:2:0/3000060", Reported: "7312:2:0/3000028", Lost: "7312:1:0/5000000", ReportDue: true}, Definitions: 7,
		Settings: []json.RawMessage{
			json.RawMessage(`{"begun":{"timezone":"UTC"},"others":{"search_path":"public"},"brought":{"application_name":"till"},"values":{"application_name":"till","timezone":"Asia/Tokyo"}}`),
			json.RawMessage(`{}`),
		},
		Informed: map[byteString]byteString{{"timezone"}: {"Asia/Tokyo"}},
		Statements: []statementJSON{
			{Body: byteString{"select 1\x00\x00\x00"}, Settings: -1},
			{Name: byteString{"order"}, Body: byteString{"select $1\x00\x00\x01\x00\x00\x00\x17"}, Meaning: byteString{"timezone=UTC\x00"}, Settings: 1, Result: of("a\x00\x00\x00\x00\x17"), Params: of("t"), Outdated: true},
		},
		Unread: byteString{"Q\x00\x00"},
	}
}

// allowByteString lets cmp.Diff compare byteString values.
var allowByteString = cmp.AllowUnexported(byteString{})

// TestSessionStateOfVersion1 checks that the state which the first release sends can still be
// decoded, and is encoded in the same form.
func TestSessionStateOfVersion1(t *testing.T) {
	golden := readGolden(t, "first_release.json")
	l, err := decodeStateJSON(golden)
	if err != nil {
		t.Fatal(err)
	}
	if diff := cmp.Diff(firstReleaseState(), l, allowByteString, cmpopts.EquateComparable(netip.AddrPort{})); diff != "" {
		t.Errorf("read (-want +got):\n%s", diff)
	}
	if sent, ok := firstReleaseState().encode(); !ok || !bytes.Equal(sent, golden) {
		t.Errorf("sent:\n%s\nwant:\n%s", sent, golden)
	}
}

// TestForeignSessionState checks that a state with another version, unknown fields or invalid
// values is rejected.
func TestForeignSessionState(t *testing.T) {
	sent, _ := firstReleaseState().encode()
	for old, changed := range map[string]string{
		`"version":1`:               `"version":2`,
		`"pid":1073741831`:          `"pid":0`,
		`"database":"shop"`:         `"database":""`,
		`"settings":-1`:             `"settings":-2`,
		`"others":`:                 `"more":{},"others":`,
		`"unread":`:                 `"input":"UQ==","unread":`,
		`"pid":`:                    `"soul":1,"pid":`,
		`"salt":`:                   `"pepper":"","salt":`,
		`"settings":1`:              `"settings":2`,
		`"name":"order","body":"s`:  `"name":"order","body":"\u0100`,
		`"name":"order","body":"`:   `"name":"order","body":"","b":"`,
		`"unread":"Q\u0000\u0000"}`: `"unread":""} {}`,
	} {
		text := strings.Replace(string(sent), old, changed, 1)
		if text == string(sent) {
			t.Fatalf("there is no %s", old)
		}
		if _, err := newDecoder().Decode([]byte(text)); err == nil {
			t.Errorf("%s was taken", changed)
		}
	}
}

// FuzzSessionState checks that any state which is accepted survives encoding and decoding
// unchanged.
func FuzzSessionState(f *testing.F) {
	sent, _ := firstReleaseState().encode()
	f.Add(sent)
	f.Add([]byte(`{"version":1,"pid":1,"key":"k","begun":"2026-03-01T12:00:00Z","user":"u","database":"d","settings":[{}]}`))
	f.Fuzz(func(t *testing.T, data []byte) {
		l, err := decodeStateJSON(data)
		if err != nil {
			return
		}
		if s, err := newDecoder().Decode(data); err == nil {
			sent, _ := s.Encode()
			mustDecode(t, newDecoder(), sent)
		}
		again, ok := l.encode()
		if !ok {
			t.Fatal("it cannot be sent on")
		}
		once, err := decodeStateJSON(again)
		if err != nil {
			t.Fatalf("%v:\n%s", err, again)
		}
		if twice, _ := once.encode(); !bytes.Equal(again, twice) {
			t.Errorf("sent on:\n%s\nand once more:\n%s", again, twice)
		}
	})
}
