package failover

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"strconv"
	"time"
)

// patroniTags holds the tags of a Patroni member that affect the proxy.
type patroniTags struct {
	noLoadBalance bool // the node gets no reads while it is a follower
	noFailover    bool // Patroni never promotes the node
}

const (
	patroniTagInterval = time.Second // minimum time between two queries for a node's tags
	maxPatroniResponse = 1 << 20
)

// refreshPatroniTags reads the node's tags from its agent. After an error the last known tags stay
// in effect, so that a restart of the agent does not send reads to a node that is meant to get none.
func (p *probe) refreshPatroniTags(ctx context.Context, client *http.Client, url string) error {
	tags, err := queryPatroniTags(ctx, client, url+"/patroni")
	if err != nil {
		return err
	}
	p.mu.Lock()
	changed := p.mu.tags != tags
	p.mu.tags = tags
	p.mu.Unlock()
	if changed {
		p.r.o.Log.Info("Patroni tags changed", "node", p.address, "noloadbalance", tags.noLoadBalance, "nofailover", tags.noFailover)
		p.r.reportNodesTaggedNoLoadBalance()
	}
	return nil
}

// reportNodesTaggedNoLoadBalance calls the Options.NoLoadBalance callback with the addresses of the nodes
// that have the Patroni tag noloadbalance.
func (r *Runner) reportNodesTaggedNoLoadBalance() {
	if r.o.NoLoadBalance == nil {
		return
	}
	r.tagsMu.Lock()
	defer r.tagsMu.Unlock()
	var tagged []string
	for _, p := range r.allProbes() {
		p.mu.Lock()
		if p.mu.tags.noLoadBalance {
			tagged = append(tagged, p.address)
		}
		p.mu.Unlock()
	}
	r.o.NoLoadBalance(tagged)
}

func queryPatroniTags(ctx context.Context, client *http.Client, url string) (patroniTags, error) {
	request, err := http.NewRequestWithContext(ctx, http.MethodGet, url, nil)
	if err != nil {
		return patroniTags{}, err
	}
	response, err := sendToPatroni(client, request)
	if err != nil {
		return patroniTags{}, err
	}
	defer response.Body.Close()
	if response.StatusCode != http.StatusOK {
		return patroniTags{}, fmt.Errorf("%s responded with %s", withoutCredentials(request), response.Status)
	}
	body, err := io.ReadAll(io.LimitReader(response.Body, maxPatroniResponse))
	if err != nil {
		return patroniTags{}, err
	}
	return parsePatroniTags(body)
}

// parsePatroniTags returns the tags in a response to GET /patroni. As in Patroni, a
// failover_priority of 0 or less means nofailover unless that tag is set explicitly.
func parsePatroniTags(body []byte) (patroniTags, error) {
	var status *struct {
		Tags map[string]any `json:"tags"`
	}
	if err := json.Unmarshal(body, &status); err != nil || status == nil {
		return patroniTags{}, errors.New("the response is not a Patroni status in JSON")
	}
	tags := patroniTags{noLoadBalance: isTagSet(status.Tags["noloadbalance"]), noFailover: isTagSet(status.Tags["nofailover"])}
	if priority, err := strconv.Atoi(fmt.Sprint(status.Tags["failover_priority"])); err == nil && status.Tags["nofailover"] == nil {
		tags.noFailover = priority <= 0
	}
	return tags, nil
}

// isTagSet reports whether a Patroni tag's value counts as true. It follows Python's rules, in
// which every non-empty string is true.
func isTagSet(value any) bool {
	switch v := value.(type) {
	case bool:
		return v
	case float64:
		return v != 0
	case string:
		return v != ""
	}
	return false
}
