package failover

import (
	"context"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"
)

func TestOnlyAnAnswerOfPatroniShowsItsLock(t *testing.T) {
	type answer struct {
		code    int // 0 for none
		body    string
		hasLock bool
	}
	var current atomic.Pointer[answer]
	current.Store(&answer{})
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		a := current.Load()
		if a.code == 0 {
			panic(http.ErrAbortHandler)
		}
		w.WriteHeader(a.code)
		_, _ = w.Write([]byte(a.body))
	}))
	defer server.Close()
	r := &Runner{o: Options{Timeout: time.Second, Log: slog.New(slog.DiscardHandler)}, wake: make(chan struct{}, 1)}
	p := newProbe(r, "n1:5432", server.URL)
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	var polling sync.WaitGroup
	polling.Go(func() { p.pollPatroni(ctx, server.URL) })
	defer polling.Wait()
	defer cancel()
	locked := answer{200, `{"role": "primary", "pause": true}`, true}
	for _, a := range []answer{
		locked,
		{code: 503, body: "{}"},
		locked,
		{},
		locked,
		{code: 200, body: "<html>"},
		locked,
		{code: 200, body: `{"role": "primary", "pause": true, "cluster_unlocked": true}`},
	} {
		current.Store(&a)
		for p.snapshot().hasPatroniLock != a.hasLock {
			select {
			case <-r.wake:
			case <-ctx.Done():
				t.Fatalf("%+v has no effect", a)
			}
		}
	}
}

func TestPatroniMessagesHaveNoPassword(t *testing.T) {
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(http.StatusServiceUnavailable) }))
	defer server.Close()
	url := strings.Replace(server.URL, "://", "://admin:hunter2@", 1)
	denial, _, err := queryPatroniPrimaryStatus(t.Context(), server.Client(), url)
	must(t, err)
	_, err = queryPatroniTags(t.Context(), server.Client(), url)
	for _, text := range []string{denial, err.Error()} {
		if !strings.HasPrefix(text, server.URL) || strings.Contains(text, "hunter2") {
			t.Errorf("%q", text)
		}
	}
	server.Close()
	url = strings.Replace(server.URL, "://", "://hunter2@", 1) + "/?token=hunter2"
	_, _, first := queryPatroniPrimaryStatus(t.Context(), server.Client(), url)
	_, second := queryPatroniTags(t.Context(), server.Client(), url)
	for _, err := range []error{first, second} {
		if err == nil || strings.Contains(err.Error(), "hunter2") {
			t.Errorf("an unreachable agent: %v", err)
		}
	}
}
