package admin_test

import (
	"log/slog"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"github.com/lsnproxy/lsnproxy/admin"
)

func TestQueriesNeedTheToken(t *testing.T) {
	source := admin.Source{Queries: func() []admin.Query {
		return []admin.Query{{Text: "table payroll", Count: 4, OnFollowers: 1, Total: 1500 * time.Microsecond}}
	}}
	handler := admin.Handler(source, "test", slog.Default())
	for name, c := range map[string]struct {
		handler http.Handler
		token   string
		allowed bool
	}{
		"right token":      {admin.Guard(handler, "right"), "right", true},
		"required token":   {admin.RequireToken(handler, "right"), "right", true},
		"wrong token":      {admin.Guard(handler, "right"), "wrong", false},
		"no token sent":    {admin.Guard(handler, "right"), "", false},
		"no token defined": {admin.Guard(handler, ""), "", false},
		"no guard":         {handler, "right", false},
	} {
		for _, path := range []string{"/show/queries", "/show/QUERIES"} {
			r, w := httptest.NewRequest(http.MethodGet, path, nil), httptest.NewRecorder()
			r.RemoteAddr = "127.0.0.1:1234"
			r.Header.Set("Authorization", "Bearer "+c.token)
			c.handler.ServeHTTP(w, r)
			for _, part := range []string{"payroll", `"total_ms": "1.500"`, `"followers_percent": "25.0"`} {
				if strings.Contains(w.Body.String(), part) != c.allowed || (w.Code == http.StatusUnauthorized) == c.allowed {
					t.Errorf("%s, %s: status %d, body %s", name, path, w.Code, w.Body)
				}
			}
		}
	}
}
