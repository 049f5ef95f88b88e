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
	var status atomic.Int32
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		code := int(status.Load())
		if code == 0 {
			panic(http.ErrAbortHandler)
		}
		w.WriteHeader(code)
	}))
	defer server.Close()
	r := &Runner{o: Options{Timeout: time.Second, Log: slog.New(slog.DiscardHandler)}, wake: make(chan struct{}, 1)}
	p := newProbe(r, "n1:5432", server.URL)
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	var polling sync.WaitGroup
	polling.Go(func() { p.pollPatroni(ctx, server.URL) })
	defer polling.Wait()
	defer cancel()
	for _, code := range []int32{http.StatusOK, http.StatusServiceUnavailable, http.StatusOK, 0} { // 0: no answer
		status.Store(code)
		for p.snapshot().hasPatroniLock != (code == http.StatusOK) {
			select {
			case <-r.wake:
			case <-ctx.Done():
				t.Fatalf("after status %d, hasPatroniLock is still %t", code, code != http.StatusOK)
			}
		}
	}
}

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
