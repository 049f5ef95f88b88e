package admin

import (
	"context"
	"crypto/sha256"
	"crypto/subtle"
	"net/http"
	"net/netip"
	"strings"
)

// Guard wraps handler with access control. GET and HEAD requests need no authorization, unless they
// return the text of SQL statements, which always needs the bearer token. Any other request is a
// command, and must come from the proxy's own host or carry the token. If token is empty, only
// local commands are allowed. Cross-origin commands from a browser are always refused.
func Guard(handler http.Handler, token string) http.Handler {
	refusal := "a command from another host needs the proxy's http_token: " + howToSendToken
	if token == "" {
		refusal = "this proxy has no http_token, so it accepts commands from its own host only: set http_token or http_token_file to the same token on all proxies"
	}
	return restrictCommandAccess(markAuthenticated(handler, token), refusal, func(r *http.Request) bool { return isLocalRequest(r) || token != "" && hasBearerToken(r, token) })
}

// RequireToken is like Guard, but local commands need the token too, because a sidecar may forward
// remote requests from the proxy's own host. If token is empty, every command is refused.
func RequireToken(handler http.Handler, token string) http.Handler {
	refusal := "every command needs the proxy's http_token: " + howToSendToken
	if token == "" {
		refusal = "this proxy accepts no commands over HTTP: http_token_required is set, but http_token is not"
	}
	return restrictCommandAccess(markAuthenticated(handler, token), refusal, func(r *http.Request) bool { return token != "" && hasBearerToken(r, token) })
}

const howToSendToken = "pass it in $LSNPROXY_HTTP_TOKEN or with --http-token-file, or as the header Authorization: Bearer TOKEN"

func restrictCommandAccess(handler http.Handler, refusal string, allowed func(*http.Request) bool) http.Handler {
	commands := http.NewCrossOriginProtection().Handler(handler)
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		switch {
		case r.Method == http.MethodGet || r.Method == http.MethodHead:
			handler.ServeHTTP(w, r)
		case allowed(r):
			commands.ServeHTTP(w, r)
		default:
			w.Header().Set("WWW-Authenticate", "Bearer")
			http.Error(w, refusal, http.StatusUnauthorized)
		}
	})
}

// authenticatedKey is the context key that marks a request with the right token.
type authenticatedKey struct{}

// markAuthenticated wraps handler so that the context of a request records whether the request
// carries the correct bearer token.
func markAuthenticated(handler http.Handler, token string) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if token != "" && hasBearerToken(r, token) {
			r = r.WithContext(context.WithValue(r.Context(), authenticatedKey{}, true))
		}
		handler.ServeHTTP(w, r)
	})
}

// authorizeStatementText reports whether a request may see the text of statements, and refuses it
// otherwise. A local request needs the token too, because any user of the host can send one.
func authorizeStatementText(w http.ResponseWriter, r *http.Request) bool {
	w.Header().Set("Cache-Control", "no-store")
	if r.Context().Value(authenticatedKey{}) != nil {
		return true
	}
	w.Header().Set("WWW-Authenticate", "Bearer")
	http.Error(w, "the text of statements needs the proxy's http_token: "+howToSendToken+"; if the proxy has none, set one or use the admin console", http.StatusUnauthorized)
	return false
}

// isLocalRequest reports whether a request comes from this host. A request that an HTTP proxy has
// forwarded is not local. Local programs connect from 127.0.0.1 or ::1; other loopback addresses
// are used by sidecars, such as 127.0.0.6 by Istio.
func isLocalRequest(r *http.Request) bool {
	from, err := netip.ParseAddrPort(r.RemoteAddr)
	address := from.Addr().Unmap()
	return err == nil && (address == netip.AddrFrom4([4]byte{127, 0, 0, 1}) || address == netip.IPv6Loopback()) &&
		r.Header.Get("Forwarded") == "" && r.Header.Get("X-Forwarded-For") == ""
}

// hasBearerToken reports whether a request carries the token. The comparison takes constant time.
func hasBearerToken(r *http.Request, token string) bool {
	scheme, given, _ := strings.Cut(r.Header.Get("Authorization"), " ")
	got, want := sha256.Sum256([]byte(strings.TrimSpace(given))), sha256.Sum256([]byte(token))
	return strings.EqualFold(scheme, "Bearer") && subtle.ConstantTimeCompare(got[:], want[:]) == 1
}
