package admin

import (
	"context"
	"errors"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/lsnproxy/lsnproxy/internal/sqlstate"
)

func TestDeadServerCommands(t *testing.T) {
	var got DeadServerChange
	source := Source{SetDead: func(_ context.Context, change DeadServerChange) (string, error) {
		if got = change; change.Address == "elsewhere:1" {
			return "", &Elsewhere{Coordinator: "p2", HTTP: "p2:9432"}
		}
		return "done", nil
	}}
	handler := Guard(Handler(source, "test", slog.New(slog.DiscardHandler)), "secret")
	for _, c := range []struct {
		method, path, token string
		status              int
		want                DeadServerChange
	}{
		{http.MethodPut, "db:1", "secret", 200, DeadServerChange{Address: "db:1"}},
		{http.MethodPut, "db%2F10.0.0.1:1?accept_data_loss=true", "secret", 200, DeadServerChange{Address: "db/10.0.0.1:1", AcceptDataLoss: true}},
		{http.MethodDelete, "db:1", "secret", 200, DeadServerChange{Address: "db:1", Revive: true}},
		{http.MethodPut, "elsewhere:1", "secret", 307, DeadServerChange{Address: "elsewhere:1"}},
		{http.MethodPut, "db:1?accept_data_loss=perhaps", "secret", 400, DeadServerChange{}},
		{http.MethodPut, "db:1", "", 401, DeadServerChange{}},
	} {
		got = DeadServerChange{}
		request, response := httptest.NewRequest(c.method, "/dead-servers/"+c.path, nil), httptest.NewRecorder()
		request.Header.Set("Authorization", "Bearer "+c.token)
		handler.ServeHTTP(response, request)
		if response.Code != c.status || got != c.want || c.status == 200 && !strings.Contains(response.Body.String(), `"effect":"done"`) {
			t.Errorf("%s %s: %d %s, %+v", c.method, c.path, response.Code, response.Body, got)
		}
	}
	for command, want := range map[string]DeadServerChange{
		"server dead 'db:1'":                  {Address: "db:1"},
		"SERVER DEAD 'db:1' ACCEPT DATA LOSS": {Address: "db:1", AcceptDataLoss: true},
		"SERVER REVIVE db:1":                  {Address: "db:1", Revive: true},
	} {
		if tables, err := source.Console(t.Context(), command); err != nil || got != want || tables[0].Notices[0] != "done" {
			t.Errorf("%s: %v, %+v", command, err, got)
		}
	}
	for command, want := range map[string]string{
		"SERVER": sqlstate.SyntaxError, "SERVER DEAD db:1 ACCEPT": sqlstate.SyntaxError, "SERVER DEAD db:1": sqlstate.FeatureNotSupported,
	} {
		_, err := new(Source).Console(t.Context(), command)
		if refusal, ok := errors.AsType[*Refusal](err); !ok || refusal.SQLSTATE != want {
			t.Errorf("%s: %v, want %s", command, err, want)
		}
	}
}
