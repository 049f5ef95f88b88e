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

// pageFiles are what the page at / is made of.
//
//go:embed page
var pageFiles embed.FS

// pageHTML is the page at /, which shows the Overview and asks for it again and again. It is one
// file that needs no other: it works where there is no internet, behind another proxy for HTTP,
// and as a copy that somebody has kept of a bad night.
var pageHTML, pagePolicy = assemblePage()

// assemblePage also returns the policy by which a browser runs nothing but what is in the page,
// loads nothing, and sends nothing anywhere but to the proxy.
func assemblePage() (text, policy string) {
	file := func(name string) string {
		b, err := pageFiles.ReadFile("page/" + name)
		if err != nil {
			panic(err) // it was there when this was compiled
		}
		return string(b)
	}
	hash := func(text string) string {
		sum := sha256.Sum256([]byte(text))
		return "'sha256-" + base64.StdEncoding.EncodeToString(sum[:]) + "'"
	}
	style := file("page.css")
	code := file("dom.js") + file("figures.js") + file("picture.js") + file("page.js")
	text = strings.NewReplacer(
		"{{icon}}", "data:image/svg+xml,"+url.PathEscape(strings.TrimSpace(file("icon.svg"))), "{{style}}", style, "{{code}}", code,
	).Replace(file("page.html"))
	return text, "default-src 'none'; script-src " + hash(code) + "; style-src " + hash(style) + "; img-src data:; connect-src 'self'; " +
		"base-uri 'none'; form-action 'none'; frame-ancestors 'none'"
}

// registerPageHandlers answers GET / and GET /overview.
func (s *Source) registerPageHandlers(mux *http.ServeMux) {
	mux.HandleFunc("GET /{$}", func(w http.ResponseWriter, _ *http.Request) {
		h := w.Header()
		h.Set("Content-Type", "text/html; charset=utf-8")
		h.Set("Content-Security-Policy", pagePolicy)
		h.Set("X-Content-Type-Options", "nosniff")
		h.Set("Referrer-Policy", "no-referrer")
		h.Set("Cache-Control", "no-cache") // the next version of the proxy has another
		io.WriteString(w, pageHTML)
	})
	mux.HandleFunc("GET /overview", func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Content-Type", "application/json")
		w.Header().Set("Cache-Control", "no-store")
		_ = json.NewEncoder(w).Encode(s.buildOverview()) // fails if the one who asked is gone
	})
}
