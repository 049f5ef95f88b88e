package admin

import (
	"crypto/sha256"
	"embed"
	"encoding/base64"
	"encoding/json"
	"io"
	"net/http"
	"net/url"
	"strings"
)

// pageFiles holds the source files of the web UI.
//
//go:embed page
var pageFiles embed.FS

// pageHTML is the web UI, which polls /overview, and pagePolicy is its Content-Security-Policy. The
// UI is a single self-contained document, so that it works without internet access, behind a
// reverse proxy, and as a saved copy.
var pageHTML, pagePolicy = assembleWebUIPage()

// assembleWebUIPage inlines the icon, style sheet and scripts into page.html. The returned
// Content-Security-Policy allows only that inline content, and connections only to the proxy.
func assembleWebUIPage() (text, policy string) {
	file := func(name string) string {
		b, err := pageFiles.ReadFile("page/" + name)
		if err != nil {
			panic(err) // unreachable: the files are embedded
		}
		return string(b)
	}
	hash := func(text string) string {
		sum := sha256.Sum256([]byte(text))
		return "'sha256-" + base64.StdEncoding.EncodeToString(sum[:]) + "'"
	}
	style := file("page.css") + file("queries.css")
	code := file("dom.js") + file("format.js") + file("nodes.js") + file("queries.js") + file("page.js")
	text = strings.NewReplacer(
		"{{icon}}", "data:image/svg+xml,"+url.PathEscape(strings.TrimSpace(file("icon.svg"))), "{{style}}", style, "{{code}}", code,
	).Replace(file("page.html"))
	return text, "default-src 'none'; script-src " + hash(code) + "; style-src " + hash(style) + "; img-src data:; connect-src 'self'; " +
		"base-uri 'none'; form-action 'none'; frame-ancestors 'none'"
}

// registerWebUIHandlers registers GET / and GET /overview.
func (s *Source) registerWebUIHandlers(mux *http.ServeMux) {
	mux.HandleFunc("GET /{$}", func(w http.ResponseWriter, _ *http.Request) {
		h := w.Header()
		h.Set("Content-Type", "text/html; charset=utf-8")
		h.Set("Content-Security-Policy", pagePolicy)
		h.Set("X-Content-Type-Options", "nosniff")
		h.Set("Referrer-Policy", "no-referrer")
		h.Set("Cache-Control", "no-cache") // the page changes when the proxy is upgraded
		io.WriteString(w, pageHTML)
	})
	mux.HandleFunc("GET /overview", func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Content-Type", "application/json")
		w.Header().Set("Cache-Control", "no-store")
		_ = json.NewEncoder(w).Encode(s.buildOverview()) // fails only if the client has disconnected
	})
}
