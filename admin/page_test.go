package admin

import (
	"crypto/sha256"
	"encoding/base64"
	"encoding/json"
	"net/http"
	"net/http/httptest"
	"regexp"
	"strings"
	"testing"
	"time"
)

// serveGet sends a GET request to the Handler of s and returns the response.
func serveGet(t *testing.T, s *Source, path string) *httptest.ResponseRecorder {
	t.Helper()
	w := httptest.NewRecorder()
	Handler(*s, "v1", discardLogger).ServeHTTP(w, httptest.NewRequest(http.MethodGet, path, nil))
	return w
}

// TestPage checks that the web UI is one self-contained document, and that its
// Content-Security-Policy allows nothing else.
func TestPage(t *testing.T) {
	w := serveGet(t, &Source{Snapshot: numberedSnapshot}, "/")
	if w.Code != 200 || !strings.HasPrefix(w.Header().Get("Content-Type"), "text/html") {
		t.Fatalf("%d %v", w.Code, w.Header())
	}
	page, policy := w.Body.String(), w.Header().Get("Content-Security-Policy")
	if strings.Contains(page, "{{") || !strings.Contains(policy, "default-src 'none'") || strings.Contains(policy, "unsafe") || strings.Contains(policy, "*") {
		t.Errorf("the policy is %q", policy)
	}
	// The policy must contain the hashes of the page's only script and style elements.
	for _, tag := range []string{"script", "style"} {
		parts := regexp.MustCompile(`(?s)<`+tag+`[^>]*>(.*?)</`+tag+`>`).FindAllStringSubmatch(page, -1)
		if len(parts) != 1 {
			t.Fatalf("%d of <%s>", len(parts), tag)
		}
		hash := sha256.Sum256([]byte(parts[0][1]))
		if want := tag + "-src 'sha256-" + base64.StdEncoding.EncodeToString(hash[:]) + "'"; !strings.Contains(policy, want) {
			t.Errorf("%s is not in %s", want, policy)
		}
	}
	if elsewhere := regexp.MustCompile(`(src|href)="(https?:)?//|url\(|@import|innerHTML|eval\(|style="`).FindString(page); elsewhere != "" {
		t.Errorf("the page has %q", elsewhere)
	}
	for _, path := range []string{"/page/page.js", "/nothing"} {
		if w := serveGet(t, &Source{Snapshot: numberedSnapshot}, path); w.Code != 404 {
			t.Errorf("%s: %d", path, w.Code)
		}
	}
}

// TestOverview checks the response of /overview with and without a Status, and for an empty
// Snapshot.
func TestOverview(t *testing.T) {
	s := &Source{Snapshot: numberedSnapshot}
	s.Changes = func() []Failover {
		return []Failover{{Old: "a:1", New: "b:1", Trigger: "observed", PromotedAt: time.Now()}}
	}
	for _, known := range []bool{false, true} {
		if known {
			s.Status = func() Status {
				return Status{
					Version: "v1", Nodes: []NodeStatus{{Address: "10.0.0.2:5432", Detail: "<b>why</b>"}},
					Cluster: &Cluster{Self: "p1", Coordinator: "p2", Members: []Member{{ID: "p1"}, {ID: "p2"}}, Failovers: []Failover{{}, {}}},
				}
			}
		}
		w := serveGet(t, s, "/overview")
		var o Overview
		if err := json.Unmarshal(w.Body.Bytes(), &o); err != nil || w.Code != 200 {
			t.Fatal(w.Code, err)
		}
		snapshot := numberedSnapshot()
		if o.Verdict.Title == "" || len(o.Nodes) != 2 || o.Nodes[0].Lag != nil || o.Nodes[1].Lag == nil || *o.Nodes[1].LagBytes != snapshot.Nodes[1].LagBytes ||
			o.Nodes[0].Reads != snapshot.Sessions.Reads[0].Count || len(o.Databases) != 2 || len(o.Pools) != 2 || len(o.Waits.Counts) != len(o.Waits.Bounds)+1 {
			t.Errorf("%+v", o)
		}
		if known && (o.Proxy != "p1" || len(o.Proxies) != 2 || len(o.Changes) != 2 || o.Nodes[1].Detail != "<b>why</b>") || !known && len(o.Changes) != 1 {
			t.Errorf("known %v: %+v", known, o)
		}
	}
	if w := serveGet(t, &Source{Snapshot: func() Snapshot { return Snapshot{} }}, "/overview"); w.Code != 200 {
		t.Errorf("of nothing: %d", w.Code)
	}
}
