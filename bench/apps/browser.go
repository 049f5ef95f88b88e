package main

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"net/http/cookiejar"
	"net/url"
	"strings"
	"sync"
	"time"
)

// checks counts the checks of all users of one run.
type checks struct {
	mu       sync.Mutex
	total    int
	failures map[string]failure // by the check's description
}

type failure struct {
	count int
	first string // the first response that failed
}

func (c *checks) record(description string, ok bool, r response) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.total++
	if ok {
		return
	}
	if c.failures == nil {
		c.failures = make(map[string]failure)
	}
	f := c.failures[description]
	if f.count++; f.count == 1 {
		f.first = r.String()
	}
	c.failures[description] = f
}

func (c *checks) countFailures() (n int) {
	for _, f := range c.failures {
		n += f.count
	}
	return n
}

// browser is one user's HTTP client. It keeps cookies and follows no redirects.
type browser struct {
	ctx     context.Context
	site    *url.URL
	headers map[string]string
	checks  *checks
	client  *http.Client
}

// Each request opens a connection, so any worker of the application may get it.
var transport = &http.Transport{DisableKeepAlives: true}

// withoutCookies returns a browser for the same site without cookies.
func (b *browser) withoutCookies() *browser {
	fresh := *b
	jar, _ := cookiejar.New(nil) // cannot fail without options
	fresh.client = &http.Client{
		Transport: transport, Jar: jar, Timeout: time.Minute,
		CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse },
	}
	return &fresh
}

func (b *browser) cookie(name string) string {
	for _, c := range b.client.Jar.Cookies(b.site) {
		if c.Name == name {
			return c.Value
		}
	}
	return ""
}

// check records whether a check of the response r passed, and returns that result.
func (b *browser) check(description string, r response, ok bool) bool {
	b.checks.record(description, ok, r)
	return ok
}

// expect checks that r has the status and that its body contains each text.
func (b *browser) expect(description string, r response, status int, texts ...string) bool {
	ok := r.status == status
	for _, text := range texts {
		ok = ok && strings.Contains(r.body, text)
	}
	return b.check(description, r, ok)
}

// getPages requests pages that must exist.
func (b *browser) getPages(paths ...string) {
	for _, path := range paths {
		b.expect("browse", b.get(path), http.StatusOK)
	}
}

func (b *browser) get(path string) response { return b.send(http.MethodGet, path, "", nil) }

func (b *browser) postForm(path string, form url.Values) response {
	return b.send(http.MethodPost, path, "application/x-www-form-urlencoded", []byte(form.Encode()))
}

// object is a JSON object.
type object = map[string]any

func (b *browser) post(path string, body object) response {
	return b.sendJSON(http.MethodPost, path, body)
}

func (b *browser) sendJSON(method, path string, body object) response {
	text, err := json.Marshal(body)
	if err != nil {
		return response{request: method + " " + path, body: err.Error()}
	}
	return b.send(method, path, "application/json", text)
}

func (b *browser) send(method, path, contentType string, body []byte) response {
	r, err := b.roundTrip(method, path, contentType, body)
	if err != nil {
		r = response{body: err.Error()}
	}
	r.request = method + " " + path
	return r
}

func (b *browser) roundTrip(method, path, contentType string, body []byte) (response, error) {
	request, err := http.NewRequestWithContext(b.ctx, method, b.site.String()+path, bytes.NewReader(body))
	if err != nil {
		return response{}, err
	}
	if contentType != "" {
		request.Header.Set("Content-Type", contentType)
	}
	for name, value := range b.headers {
		request.Header.Set(name, value)
	}
	reply, err := b.client.Do(request)
	if err != nil {
		return response{}, err
	}
	defer reply.Body.Close()
	text, err := io.ReadAll(reply.Body)
	r := response{status: reply.StatusCode, body: string(text)}
	if location, err := reply.Location(); err == nil {
		r.location = location.RequestURI()
	}
	return r, err
}

// response is the result of a request. If there was no response, status is 0 and body
// is the error.
type response struct {
	request  string
	status   int
	location string // path and query of the Location header
	body     string
}

// field returns a string from a JSON body, or "" if there is none at that path.
func (r response) field(path ...string) string {
	var value any
	if json.Unmarshal([]byte(r.body), &value) != nil {
		return ""
	}
	for _, key := range path {
		parent, _ := value.(object)
		value = parent[key]
	}
	text, _ := value.(string)
	return text
}

func (r response) String() string {
	body := strings.Join(strings.Fields(r.body), " ")
	if strings.HasPrefix(body, "<") {
		body = "(HTML)"
	}
	return fmt.Sprintf("%s: %d %s %.200s", r.request, r.status, r.location, body)
}
