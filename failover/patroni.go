package failover

import (
	"context"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"time"

	"github.com/lsnproxy/lsnproxy/topology"
)

// pollPatroni periodically asks the node's Patroni agent whether the node is the primary, and reads
// the node's tags, until ctx ends. GET /primary returns 200 if the node is the primary and holds
// the leader lock ("Patroni REST API" in Patroni's documentation). The response can prevent a
// node from being used as the leader, and decides between two primaries. An unreachable agent
// prevents nothing, and is logged after the failover timeout.
func (p *probe) pollPatroni(ctx context.Context, url string) {
	transport := http.DefaultTransport.(*http.Transport).Clone()
	transport.Proxy = nil // the answer of a web proxy would count as Patroni's
	transport.TLSClientConfig = &tls.Config{RootCAs: p.r.o.PatroniCA, MinVersion: tls.VersionTLS12}
	client := &http.Client{
		Transport: transport, Timeout: p.r.o.Timeout,
		CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse },
	}
	defer client.CloseIdleConnections()
	lastResponse, warned := topology.Now(), false
	var tagsReadAt time.Time
	tagsWarned := false
	every := time.NewTicker(p.r.checkInterval())
	defer every.Stop()
	for {
		denied, hasLock, err := queryPatroniPrimaryStatus(ctx, client, url+"/primary")
		switch {
		case err == nil:
			if warned {
				p.r.o.Log.Info("Patroni agent is reachable again", "node", p.address)
			}
			lastResponse, warned = topology.Now(), false
		case !warned && ctx.Err() == nil && topology.Now().Since(lastResponse) >= p.r.o.Timeout:
			warned = true
			p.r.o.Log.Warn("could not query the Patroni agent; relying on the server's own state", "node", p.address, "error", err)
		}
		p.mu.Lock()
		switch {
		case denied == "":
			p.mu.denied = 0
		case p.mu.denied == 0:
			p.mu.denied = topology.Now()
		}
		p.mu.denial, p.mu.hasLock = denied, hasLock
		p.mu.Unlock()
		p.r.wakeMainLoop()
		if err == nil && time.Since(tagsReadAt) >= patroniTagInterval {
			err, tagsReadAt = p.refreshPatroniTags(ctx, client, url), time.Now()
			if err != nil && !tagsWarned && ctx.Err() == nil {
				p.r.o.Log.Warn("could not read the node's Patroni tags; keeping the last known tags", "node", p.address, "error", err)
			}
			tagsWarned = err != nil
		}
		select {
		case <-ctx.Done():
			return
		case <-every.C:
		}
	}
}

// queryPatroniPrimaryStatus returns a description of the agent's response if it denies that its node is
// the primary, and "" otherwise. Status 200 alone does not show the lock: a paused Patroni that has lost its
// configuration store gives it for any primary.
func queryPatroniPrimaryStatus(ctx context.Context, client *http.Client, url string) (denial string, hasLock bool, err error) {
	request, err := http.NewRequestWithContext(ctx, http.MethodGet, url, nil)
	if err != nil {
		return "", false, err
	}
	response, err := sendToPatroni(client, request)
	if err != nil {
		return "", false, err
	}
	defer response.Body.Close()
	if response.StatusCode != http.StatusOK {
		return fmt.Sprintf("%s answers %s", withoutCredentials(request), response.Status), false, nil
	}
	var status struct {
		Unlocked bool `json:"cluster_unlocked"`
	}
	isValid := json.NewDecoder(io.LimitReader(response.Body, maxPatroniResponse)).Decode(&status) == nil
	return "", isValid && !status.Unlocked, nil
}

// isLeadershipDeniedByPatroni reports whether the leader's Patroni agent has been saying for at least Timeout
// that the node is not the primary. The delay rules out a brief transition. A leader that has lost
// Patroni's lock is about to be stopped.
func (in *Input) isLeadershipDeniedByPatroni(leader *Node) bool {
	return leader.Denial != "" && in.Now.Since(leader.Denied) >= in.Timeout
}

// isReplacedByPatroni reports whether only the newer of two primaries has Patroni's lock. The older one's Patroni may have
// died, which leaves its server running. Patroni will rewind that server, so every further commit there would be lost.
func isReplacedByPatroni(older, newer *Node) bool {
	return newer.hasPatroniLock && !older.hasPatroniLock
}

// sendToPatroni is like client.Do, but its error has no credentials.
func sendToPatroni(client *http.Client, request *http.Request) (*http.Response, error) {
	response, err := client.Do(request)
	if e, ok := errors.AsType[*url.Error](err); ok {
		e.URL = withoutCredentials(request)
	}
	return response, err
}

// withoutCredentials returns a request's URL for the status and the log.
func withoutCredentials(request *http.Request) string {
	u := *request.URL
	u.User, u.RawQuery = nil, ""
	return u.String()
}
