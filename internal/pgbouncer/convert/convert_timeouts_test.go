package convert

import (
	"maps"
	"testing"
	"time"

	"github.com/lsnproxy/lsnproxy/session"
)

func TestConvertTimeouts(t *testing.T) {
	output, err := convertFiles(t, Options{}, map[string]string{"pgbouncer.ini": `[databases]
app = host=10.0.0.1
[users]
report = query_timeout=600 client_idle_timeout=0
[pgbouncer]
listen_addr = 127.0.0.1
auth_type = scram-sha-256
auth_file = userlist.txt
query_timeout = 0.5
idle_transaction_timeout = 30
client_idle_timeout = 3600
`, "userlist.txt": `"report" "secret"` + "\n"})
	if err != nil {
		t.Fatalf("%v\n%s", err, output)
	}
	c := loadConverted(t, output)
	want := session.Timeouts{Query: 500 * time.Millisecond, IdleTransaction: 30 * time.Second, ClientIdle: time.Hour}
	if got := c.Timeouts(); got != want {
		t.Errorf("got %+v, want %+v", got, want)
	}
	want.Query = 10 * time.Minute
	if got := c.UserTimeouts(); !maps.Equal(got, map[string]session.Timeouts{"report": want}) {
		t.Errorf("got %+v, want %+v for report", got, want)
	}
	shown := make(map[string]string)
	for _, s := range c.SettingsAsPgBouncer() {
		shown[s.Key] = s.Value + ", " + s.Changes
	}
	for key, want := range map[string]string{"query_timeout": "0.5, at once", "idle_transaction_timeout": "30, at once", "client_idle_timeout": "3600, at once"} {
		if shown[key] != want {
			t.Errorf("SHOW CONFIG has %q for %s, want %q", shown[key], key, want)
		}
	}
}
