package adminclient

import (
	"encoding/json"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/lsnproxy/lsnproxy/admin"
)

// TestOutputHasNoControlCharacters sends a name with an escape sequence, a C1 control and a line
// break through each way in which a command prints a response.
func TestOutputHasNoControlCharacters(t *testing.T) {
	const name = "shop\x1b[2J\u009b\nforged"
	var status admin.Status
	text, _ := json.Marshal(name)
	if err := json.Unmarshal([]byte(strings.ReplaceAll(`{"version": X, "nodes": [{"detail": X}], "cluster": {"members": [{"id": X}]}}`, "X", string(text))), &status); err != nil {
		t.Fatal(err)
	}
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		response, ok := map[string]any{
			"/status": status, "/control": []admin.Outcome{{Proxy: name, Detail: name}}, "/dead-servers/a": admin.DeadServerResult{Effect: name},
		}[r.URL.Path]
		if !ok {
			http.Error(w, strings.TrimSuffix(name, "\nforged"), http.StatusConflict)
			return
		}
		_ = json.NewEncoder(w).Encode(response)
	}))
	defer server.Close()
	c := Client{Address: server.URL}
	for what, run := range map[string]func(*strings.Builder){
		"rows":    func(b *strings.Builder) { _ = PrintRows(b, []byte(`[{"database": `+string(text)+`}]`)) },
		"voters":  func(b *strings.Builder) { _ = c.PrintVoters(b) },
		"control": func(b *strings.Builder) { _ = c.RunControl(b, http.MethodPut, "/control") },
		"dead": func(b *strings.Builder) {
			effect, _ := c.SetDead(admin.DeadServerChange{Address: "a"})
			b.WriteString(effect)
		},
		"error":  func(b *strings.Builder) { b.WriteString(c.Call(http.MethodGet, "/other", nil).Error()) },
		"status": func(b *strings.Builder) { s, _ := c.Status(); _ = c.PrintStatus(b, s, false) },
		"JSON": func(b *strings.Builder) {
			s, _ := c.Status()
			_ = c.PrintStatus(b, s, true)
			if err := json.Unmarshal([]byte(b.String()), s); err != nil || s.Version != name {
				t.Errorf("the JSON has the version %q, %v", s.Version, err)
			}
		},
	} {
		var b strings.Builder
		if run(&b); !strings.Contains(b.String(), "shop") || strings.ContainsAny(b.String(), "\x1b\u009b") || strings.Contains(b.String(), "\nforged") {
			t.Errorf("%s: %q", what, b.String())
		}
	}
}
