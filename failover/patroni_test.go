package failover

import (
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
)

func TestPatroniMessagesHaveNoPassword(t *testing.T) {
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(http.StatusServiceUnavailable) }))
	defer server.Close()
	url := strings.Replace(server.URL, "://", "://admin:hunter2@", 1)
	denial, err := queryPatroniPrimaryStatus(t.Context(), server.Client(), url)
	must(t, err)
	_, err = queryPatroniTags(t.Context(), server.Client(), url)
	for _, text := range []string{denial, err.Error()} {
		if !strings.HasPrefix(text, server.URL) || strings.Contains(text, "hunter2") {
			t.Errorf("%q", text)
		}
	}
	server.Close()
	url = strings.Replace(server.URL, "://", "://hunter2@", 1) + "/?token=hunter2"
	_, first := queryPatroniPrimaryStatus(t.Context(), server.Client(), url)
	_, second := queryPatroniTags(t.Context(), server.Client(), url)
	for _, err := range []error{first, second} {
		if err == nil || strings.Contains(err.Error(), "hunter2") {
			t.Errorf("an unreachable agent: %v", err)
		}
	}
}
