package agentproto

import (
	"bytes"
	"context"
	"errors"
	"maps"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"strings"
	"testing"
)

const testToken = "the-token"

func newHandler(token string) Handler {
	return Handler{Token: token, Answer: func(_ context.Context, r Request) (Response, error) { return Response{Fence: "stop " + r.Node}, nil }}
}

func send(t *testing.T, h http.Handler) (Response, error) {
	server := httptest.NewServer(h)
	defer server.Close()
	return Send(t.Context(), server.Client(), server.URL, testToken, Request{Node: "n1"})
}

func TestOnlyAProxyWithTheTokenIsObeyed(t *testing.T) {
	recorded := httptest.NewRecorder()
	replay := http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		maps.Copy(w.Header(), recorded.Header())
		w.Write(recorded.Body.Bytes())
	})
	got, err := send(t, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if text, _ := httputil.DumpRequest(r, true); bytes.Contains(text, []byte(testToken)) {
			t.Errorf("the token was sent:\n%s", text)
		}
		newHandler(testToken).ServeHTTP(recorded, r)
		replay(w, r)
	}))
	if err != nil || got.Fence != "stop n1" {
		t.Errorf("with the right token: %+v, %v", got, err)
	}
	for name, h := range map[string]http.Handler{
		"another token":     newHandler("other"),
		"no token":          newHandler(""),
		"a replayed answer": replay,
		"any listener":      http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { w.Write(recorded.Body.Bytes()) }),
	} {
		if got, err := send(t, h); !errors.Is(err, ErrUnproven) || got.Fence != "" {
			t.Errorf("%s: %+v, %v", name, got, err)
		}
	}
}

func FuzzHandler(f *testing.F) {
	f.Add(`{"node":"n1"}`, "00")
	f.Fuzz(func(t *testing.T, body, signature string) {
		r, w := httptest.NewRequest(http.MethodPost, Path, strings.NewReader(body)), httptest.NewRecorder()
		r.Header.Set(signatureHeader, "x"+signature)
		if newHandler(testToken).ServeHTTP(w, r); w.Code == http.StatusOK || w.Header().Get(signatureHeader) != "" {
			t.Errorf("a request with a wrong signature got %d %v", w.Code, w.Header())
		}
	})
}
