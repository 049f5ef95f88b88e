package main

import (
	"io"
	"net/http"
	"net/http/cookiejar"
	"net/http/httptest"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5/pgxpool"
)

// TestNotes reruns the test binary inside lsnproxy demo, whose followers replay WAL with a 20 ms
// delay.
func TestNotes(t *testing.T) {
	if os.Getenv("LSNPROXY_LEADER") != "" {
		checkReadYourWrites(t)
		return
	}
	proxy := filepath.Join(t.TempDir(), "lsnproxy")
	build := exec.Command("go", "build", "-o", proxy, "./cmd/lsnproxy")
	build.Dir = "../.."
	if out, err := build.CombinedOutput(); err != nil {
		t.Fatalf("%v\n%s", err, out)
	}
	run := exec.Command(proxy, "demo", "--listen", "127.0.0.1:0", "--http", "127.0.0.1:0", "--apply-delay", "20ms",
		"--", os.Args[0], "-test.run=TestNotes", "-test.v")
	panics := filepath.Join(t.TempDir(), "panics")
	run.Env = append(os.Environ(), "LSNPROXY_PANIC_FILE="+panics)
	if out, err := run.CombinedOutput(); err != nil {
		t.Fatalf("%v\n%s", err, out)
	}
	if recovered, err := os.ReadFile(panics); err == nil {
		t.Errorf("%s", recovered)
	}
}

// startService starts an instance of the service with its own connection pool.
func startService(t *testing.T) (*httptest.Server, *pgxpool.Pool) {
	t.Helper()
	pool, err := pgxpool.New(t.Context(), "")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(pool.Close)
	s := httptest.NewServer(newHandler(pool))
	t.Cleanup(s.Close)
	return s, pool
}

// sendRequest sends a request to /notes, with the token in the header unless it is empty.
func sendRequest(t *testing.T, client *http.Client, method, url, token, body string) (*http.Response, string) {
	t.Helper()
	r, err := http.NewRequestWithContext(t.Context(), method, url+"/notes", strings.NewReader(body))
	if err != nil {
		t.Fatal(err)
	}
	if token != "" {
		r.Header.Set(tokenHeader, token)
	}
	response, err := client.Do(r)
	if err != nil {
		t.Fatal(err)
	}
	defer response.Body.Close()
	text, err := io.ReadAll(response.Body)
	if err != nil {
		t.Fatal(err)
	}
	return response, string(text)
}

// checkReadYourWrites writes to one instance and reads from the other, alternating the instances
// and passing the token by cookie or by header.
func checkReadYourWrites(t *testing.T) {
	first, pool := startService(t)
	second, _ := startService(t)
	if _, err := pool.Exec(t.Context(), "CREATE TABLE notes (id bigint GENERATED ALWAYS AS IDENTITY, text text)"); err != nil {
		t.Fatal(err)
	}
	jar, err := cookiejar.New(nil) // cookies for 127.0.0.1 apply to every port
	if err != nil {
		t.Fatal(err)
	}
	browser, script := &http.Client{Jar: jar}, &http.Client{}
	writer, reader := first.URL, second.URL
	for i := range 100 {
		note := strings.Repeat("x", i+1)
		client, token := script, ""
		if i%4 < 2 {
			client = browser
		}
		response, text := sendRequest(t, client, "POST", writer, "", note)
		if response.StatusCode != http.StatusCreated {
			t.Fatalf("%s: %s", response.Status, text)
		}
		if client == script {
			if token = response.Header.Get(tokenHeader); token == "" {
				t.Fatal("no token")
			}
		}
		response, text = sendRequest(t, client, "GET", reader, token, "")
		if !strings.Contains(text, `"`+note+`"`) || response.StatusCode != http.StatusOK {
			t.Fatalf("note %d: %s: %.300s", i, response.Status, text)
		}
		writer, reader = reader, writer
	}
	for _, bad := range []string{"nonsense", "1*/; DROP TABLE notes; --", "1:1:0/1"} {
		if response, text := sendRequest(t, script, "GET", reader, bad, ""); response.StatusCode != http.StatusBadRequest {
			t.Errorf("token %q: %s: %s", bad, response.Status, text)
		}
	}
	site, err := url.Parse(reader)
	if err != nil {
		t.Fatal(err)
	}
	jar.SetCookies(site, []*http.Cookie{{Name: tokenCookie, Value: "1:1:0/1", Path: "/"}})
	for _, want := range []int{http.StatusBadRequest, http.StatusOK} { // the first response deletes the bad cookie
		if response, text := sendRequest(t, browser, "GET", reader, "", ""); response.StatusCode != want {
			t.Errorf("invalid token in a cookie: %s: %s", response.Status, text)
		}
	}
}
