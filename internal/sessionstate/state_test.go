package sessionstate

import (
	"bytes"
	"net/netip"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/google/go-cmp/cmp/cmpopts"

	"github.com/lsnproxy/lsnproxy/backend"
	"github.com/lsnproxy/lsnproxy/internal/auth"
	"github.com/lsnproxy/lsnproxy/internal/memory"
	"github.com/lsnproxy/lsnproxy/internal/variable"
	"github.com/lsnproxy/lsnproxy/lsn"
	"github.com/lsnproxy/lsnproxy/topology"
	"github.com/lsnproxy/lsnproxy/wire"
)

// Releases wrote the files in testdata, so they must never be regenerated. cd9ba3c9_all_fields.json
// is fullState as that release encodes it. cd9ba3c9_live.json is from a take-over of a real client.
func readGolden(t testing.TB, name string) []byte {
	t.Helper()
	b, err := os.ReadFile("testdata/" + name)
	if err != nil {
		t.Fatal(err)
	}
	return bytes.TrimSpace(b)
}

func newDecoder() *Decoder {
	return NewDecoder(func(*backend.Settings) *backend.Settings { return nil })
}

func mustDecode(t *testing.T, d *Decoder, b []byte) *State {
	t.Helper()
	s, err := d.Decode(b)
	if err != nil {
		t.Fatal(err)
	}
	return s
}

func expectState(t *testing.T, got, want *State) {
	t.Helper()
	if diff := cmp.Diff(want, got, cmpopts.EquateComparable(netip.AddrPort{})); diff != "" {
		t.Errorf("decoded (-want +got):\n%s", diff)
	}
}

func fullState() *State {
	return &State{
		PID: 1<<30 + 7, CancelKey: "\x00\x7f\x80\xff", ConnectedAt: time.Date(2026, 3, 1, 12, 0, 0, 5e8, time.UTC),
		User: "jos\xe9", Database: "shop", DBName: "shop_eu", ClientUser: "web", Params: []wire.Param{{Name: "options", Value: "-c geqo=off"}}, Triggers: true,
		Secret: auth.Carried{Password: "pencil", MD5: "md5" + strings.Repeat("0", 32), Keys: []auth.CarriedKeys{
			{Salt: []byte("salt"), Iterations: 4096, Client: []byte("client key"), Server: []byte("server key")},
		}},
		ReadOnlyEndpoint: true, ProxiedAddr: netip.MustParseAddrPort("127.0.0.7:4321"),
		Variables: []variable.Assignment{{Name: "consistency", Value: "strong"}},
		Tokens:    Tokens{Token: "7312:2:0/3000060", Reported: "7312:2:0/3000028", Lost: "7312:1:0/5000000", ReportDue: true},
		DDLCount:  7,
		Settings: &backend.Settings{
			Begun: map[string]string{"timezone": "UTC"}, Others: map[string]string{"search_path": "public"},
			Brought: map[string]string{"application_name": "till"}, Values: map[string]string{"application_name": "till", "timezone": "Asia/Tokyo"},
		},
		ReportedParams: map[string]string{"timezone": "Asia/Tokyo"},
		Statements: []Statement{
			{Body: []byte("select 1\x00\x00\x00")},
			{
				Name: "order", Body: []byte("select $1\x00\x00\x01\x00\x00\x00\x17"), ParseContext: "timezone=UTC\x00", Settings: &backend.Settings{},
				ResultType: new("a\x00\x00\x00\x00\x17"), ParamDescription: new("t"), Outdated: true,
			},
		},
		Input: []byte("Q\x00\x00"),
	}
}

// TestStateOfRelease checks both directions of a take-over with release cd9ba3c9.
func TestStateOfRelease(t *testing.T) {
	all, live := readGolden(t, "cd9ba3c9_all_fields.json"), readGolden(t, "cd9ba3c9_live.json")
	expectState(t, mustDecode(t, newDecoder(), all), fullState())
	s := mustDecode(t, newDecoder(), live)
	if got := s.Settings.Of("timezone") + ", " + s.Statements[0].Settings.Of("timezone"); got != "Asia/Tokyo, Etc/UTC" {
		t.Errorf("time zones of the session and of its first statement: %s", got)
	}
	if got := string(s.Statements[0].Body); got != "select $1::int as a, 'é'\x00\x00\x00" {
		t.Errorf("first statement: %q", got)
	}
	for _, golden := range [][]byte{all, live} {
		if sent, ok := mustDecode(t, newDecoder(), golden).Encode(); !ok || !bytes.Equal(sent, golden) {
			t.Errorf("sent:\n%s\nwant:\n%s", sent, golden)
		}
	}
}

func TestInputOfFirstReleaseIsSentOnInTheNewField(t *testing.T) {
	s := mustDecode(t, newDecoder(), readGolden(t, "first_release.json"))
	sent, _ := s.Encode()
	if string(s.Input) != "Q\x00\x00" || !bytes.Contains(sent, []byte(`"input"`)) || bytes.Contains(sent, []byte(`"unread"`)) {
		t.Errorf("input %q is sent on as\n%s", s.Input, sent)
	}
}

func TestSettingsAreShared(t *testing.T) {
	state := fullState()
	state.Settings.ChangedAs = "admin"
	state.Statements[0].Settings = state.Settings
	sent, _ := state.Encode()
	if n := bytes.Count(sent, []byte(`"changed_as":"admin"`)); n != 1 {
		t.Errorf("the session's settings are encoded %d times:\n%s", n, sent)
	}
	expectState(t, mustDecode(t, newDecoder(), sent), state)

	atParse := &backend.Settings{}
	d := NewDecoder(func(*backend.Settings) *backend.Settings { return atParse })
	a, b := mustDecode(t, d, sent), mustDecode(t, d, sent)
	if a.Settings != b.Settings || a.Settings != b.Statements[0].Settings || a.Settings == b.Statements[1].Settings {
		t.Error("settings must be shared if and only if they are equal")
	}
	if a.Settings.AtParse != atParse {
		t.Error("AtParse is not set")
	}
}

func TestLargeStateIsNotSent(t *testing.T) {
	s := fullState()
	s.Input = make([]byte, maxEncodedSize/4*3) // base64 makes it fill the limit
	if _, ok := s.Encode(); ok {
		t.Error("the state was encoded")
	}
}

func TestTokens(t *testing.T) {
	want := memory.ExportedState{
		Token: lsn.Position{Timeline: 2, LSN: 0x3000060}, Reported: lsn.Position{Timeline: 2, LSN: 0x3000028},
		Lost: lsn.Position{Timeline: 1, LSN: 0x5000000}, ReportDue: true,
	}
	view := &topology.View{System: 7312}
	tokens := NewTokens(view, want)
	if tokens != fullState().Tokens {
		t.Errorf("got %+v", tokens)
	}
	for _, system := range []uint64{7312, 0} {
		if got, err := tokens.Positions(system); got != want || err != nil {
			t.Errorf("in system %d: got %+v, %v", system, got, err)
		}
	}
	none := NewTokens(view, memory.ExportedState{})
	if got, err := none.Positions(1); none != (Tokens{}) || got != (memory.ExportedState{}) || err != nil {
		t.Errorf("without positions: %+v gives %+v, %v", none, got, err)
	}
	for _, bad := range []string{"1:2:0/3000060", "invalid"} {
		for _, tokens := range []Tokens{{Token: bad}, {Reported: bad}, {Lost: bad}} {
			if _, err := tokens.Positions(7312); err == nil {
				t.Errorf("%+v was accepted", tokens)
			}
		}
	}
}
