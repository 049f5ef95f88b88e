package admin

import (
	"context"
	"errors"
	"fmt"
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

func TestCommandsThatAcceptALoss(t *testing.T) {
	var got string
	switchover := func(name string) func(context.Context, string) error {
		return func(_ context.Context, to string) error { got = name + " " + to; return nil }
	}
	source := Source{
		Switchover: switchover("switch"), SwitchoverDespiteSlots: switchover("force"), Status: func() Status { return Status{} },
		Adopt: func(_ context.Context, address string, accept bool) (string, error) {
			got = fmt.Sprint("adopt ", address, " ", accept)
			return "done", nil
		},
	}
	handler := Handler(source, "test", slog.New(slog.DiscardHandler))
	for want, forms := range map[string][2]string{
		"adopt db:1 false": {"SERVER ADOPT 'db:1'", "PUT /leader/db:1"},
		"adopt db:1 true":  {"SERVER ADOPT 'db:1' ACCEPT DATA LOSS", "PUT /leader/db:1?accept_data_loss=true"},
		"switch db:1":      {"SWITCHOVER TO 'db:1'", "POST /switchover?to=db:1"},
		"force ":           {"switchover accept slot loss", "POST /switchover?accept_slot_loss=true"},
	} {
		if _, err := source.Console(t.Context(), forms[0]); err != nil || got != want {
			t.Errorf("%s: %q, %v", forms[0], got, err)
		}
		got = ""
		method, path, _ := strings.Cut(forms[1], " ")
		if handler.ServeHTTP(httptest.NewRecorder(), httptest.NewRequest(method, path, nil)); got != want {
			t.Errorf("%s: %q", forms[1], got)
		}
	}
}
