package agentproto

import (
	"bytes"
	"context"
	"crypto/hmac"
	"crypto/rand"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"strconv"
	"strings"
)

// Both sides prove that they know the token by signing their message with it, so neither sends it. A
// response's signature also covers the request's, and so cannot be used for another request.

// signatureHeader holds the HMAC-SHA256 of a request or a response, in hexadecimal.
const signatureHeader = "Lsnproxy-Signature"

func sign(token string, parts ...string) string {
	mac := hmac.New(sha256.New, []byte(token))
	mac.Write([]byte(strings.Join(parts, "\n")))
	return hex.EncodeToString(mac.Sum(nil))
}

func signRequest(token string, body []byte) string { return sign(token, "request", string(body)) }

func signResponse(token, requestSignature string, status int, body []byte) string {
	return sign(token, "response", requestSignature, strconv.Itoa(status), string(body))
}

func hasSignature(h http.Header, want string) bool {
	return hmac.Equal([]byte(h.Get(signatureHeader)), []byte(want))
}

// IsSigned reports whether r is an agent's request that carries a signature, right or wrong. Agents of
// older releases send the token instead, and so does a proxy that relays a request to such a release.
func IsSigned(r *http.Request) bool {
	return r.Method == http.MethodPost && r.URL.Path == Path && r.Header.Get(signatureHeader) != ""
}

// Handler serves Path. It authenticates signed requests. The caller must authenticate all others.
type Handler struct {
	Token string
	// Answer returns the response to a request. An error is sent with status 409.
	Answer func(context.Context, Request) (Response, error)
	// Refused, if not nil, is called with the node of a request that has a wrong signature.
	Refused func(node string)
}

// ServeHTTP implements http.Handler.
func (h Handler) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	var request Request
	text, err := io.ReadAll(http.MaxBytesReader(w, r.Body, MaxMessage))
	if err == nil {
		err = json.Unmarshal(text, &request)
	}
	if err != nil {
		http.Error(w, "invalid agent request: "+err.Error(), http.StatusBadRequest)
		return
	}
	signature := r.Header.Get(signatureHeader)
	if signature != "" && (h.Token == "" || !hasSignature(r.Header, signRequest(h.Token, text))) {
		if h.Refused != nil {
			h.Refused(request.Node)
		}
		http.Error(w, "the agent's http_token is not this proxy's", http.StatusUnauthorized)
		return
	}
	status, contentType := http.StatusOK, "application/json"
	response, err := h.Answer(r.Context(), request)
	if err == nil {
		text, err = json.Marshal(response)
	}
	if err != nil {
		status, contentType, text = http.StatusConflict, "text/plain; charset=utf-8", []byte(err.Error())
	}
	if signature != "" {
		w.Header().Set(signatureHeader, signResponse(h.Token, signature, status, text))
	}
	w.Header().Set("Content-Type", contentType)
	w.Header().Set("X-Content-Type-Options", "nosniff")
	w.WriteHeader(status)
	_, _ = w.Write(text) // fails only if the agent has disconnected
}

// ErrUnproven means that something answered a request, but did not prove that it knows the token.
var ErrUnproven = errors.New("the answer is not signed with this agent's http_token: the proxy has another token or none, or is of an older release")

// Send sends a request to the proxy at the base URL. Unless the token is empty, it signs the request
// and accepts only a signed response.
func Send(ctx context.Context, client *http.Client, url, token string, r Request) (response Response, err error) {
	r.Nonce = rand.Text()
	text, err := json.Marshal(r)
	if err != nil {
		return response, err
	}
	request, err := http.NewRequestWithContext(ctx, http.MethodPost, url+Path, bytes.NewReader(text))
	if err != nil {
		return response, err
	}
	signature := signRequest(token, text)
	request.Header.Set("Content-Type", "application/json")
	if token != "" {
		request.Header.Set(signatureHeader, signature)
	}
	reply, err := client.Do(request)
	if err != nil {
		return response, err
	}
	defer reply.Body.Close()
	body, err := io.ReadAll(io.LimitReader(reply.Body, MaxMessage))
	switch {
	case err != nil:
		return response, err
	case reply.StatusCode == http.StatusNotFound || reply.StatusCode == http.StatusMethodNotAllowed:
		return response, errors.New("the proxy does not support agents: upgrade it")
	case reply.StatusCode == http.StatusUnauthorized,
		token != "" && reply.StatusCode == http.StatusOK && !hasSignature(reply.Header, signResponse(token, signature, reply.StatusCode, body)):
		return response, ErrUnproven
	case reply.StatusCode != http.StatusOK:
		return response, fmt.Errorf("%s: %.300q", reply.Status, bytes.TrimSpace(body))
	}
	return response, json.Unmarshal(body, &response)
}
