package control

import (
	"context"
	"math/rand/v2"
	"slices"
	"sync"
	"time"
)

// Request is a query or command that one proxy sends to another.
type Request struct {
	Action    string `json:"action"`
	Entry     *Entry `json:"entry,omitempty"`  // an operator command that the recipient stores before it handles the request
	Client    uint64 `json:"client,omitempty"` // a client's ID
	PID       uint32 `json:"pid,omitempty"`    // the process ID that a client received
	Role      string `json:"role,omitempty"`   // the role that the client with PID must have
	Terminate bool   `json:"terminate,omitempty"`
}

// The values of Request.Action.
const (
	Confirm      = "confirm"       // report whether the operator command in Request.Entry has taken effect
	SignalClient = "signal client" // cancel the query of the client with the given ID, or disconnect it
	FindPID      = "find pid"      // describe the clients that were given the process ID
	SignalPID    = "signal pid"    // cancel the query of the client with the given process ID and role, or disconnect it
	getDigest    = "digest"
)

// Response is the result of a Request.
type Response struct {
	Error   string  `json:"error,omitempty"`
	Writers int     `json:"writers,omitempty"` // number of sessions that must finish writing before a write pause is complete
	Found   bool    `json:"found,omitempty"`   // the client to cancel or disconnect exists
	Owners  []Owner `json:"owners,omitempty"`  // the clients that were given the requested process ID
	Digest  uint64  `json:"digest,omitempty"`
}

// Owner describes a client to which a proxy has given a particular backend process ID. It mirrors
// session.PIDOwner.
type Owner struct {
	Role          string `json:"role"`
	HasProcess    bool   `json:"has_process,omitempty"`
	RunsElsewhere bool   `json:"runs_elsewhere,omitempty"`
}

// resendInterval is how often Call repeats a request that has no response yet.
const resendInterval = 100 * time.Millisecond

// Call sends a request to the peers and returns their responses by peer. It returns when all have
// responded or ctx ends. A peer handles the request at most once.
func (n *Node) Call(ctx context.Context, peers []string, r Request) map[string]Response {
	id, arrivals := rand.Uint64(), make(chan delivery, len(peers))
	n.mu.Lock()
	n.calls[id] = arrivals
	n.mu.Unlock()
	defer func() {
		n.mu.Lock()
		defer n.mu.Unlock()
		delete(n.calls, id)
	}()
	packet, missing := message{ID: id, Request: &r}.encode(), slices.Clone(peers)
	send := func() {
		for _, peer := range missing {
			n.options.Send(peer, packet)
		}
	}
	ticker := time.NewTicker(resendInterval)
	defer ticker.Stop()
	responses := make(map[string]Response)
	for send(); len(missing) > 0; {
		select {
		case d := <-arrivals:
			responses[d.from] = *d.Response
			missing = slices.DeleteFunc(missing, func(peer string) bool { return peer == d.from })
		case <-ticker.C:
			send()
		case <-ctx.Done():
			return responses
		}
	}
	return responses
}

// Sync exchanges the stored operator commands with the peers until all of them have the same
// commands as this proxy, or ctx ends.
func (n *Node) Sync(ctx context.Context, peers []string) {
	for {
		n.options.Send("", message{Digest: n.hashEntries()}.encode())
		responses, own := n.Call(ctx, peers, Request{Action: getDigest}), n.hashEntries()
		if !slices.ContainsFunc(peers, func(peer string) bool { return responses[peer].Digest != own }) {
			return
		}
		select {
		case <-time.After(resendInterval):
		case <-ctx.Done():
			return
		}
	}
}

func (n *Node) handleResponse(d delivery) {
	n.mu.Lock()
	defer n.mu.Unlock()
	select {
	case n.calls[d.ID] <- d:
	default: // the call has ended, or will repeat its request
	}
}

// handledRequests holds the latest requests, so that a repeated request gets the same response and
// does not, for example, cancel a second statement.
type handledRequests struct {
	ring    [1024]handledRequest
	next    int
	running int
}

type handledRequest struct {
	id       uint64
	response []byte // nil while the handler runs
}

// maxHandlers limits the number of requests that are handled at once. Further requests are dropped,
// and their senders repeat them.
const maxHandlers = 16

// handleRequest starts a handler for a new request, or repeats the response to an earlier one. The
// handler has its own goroutine because it may itself send requests to peers, and the main loop
// must stay free to receive their responses.
func (n *Node) handleRequest(ctx context.Context, d delivery, handlers *sync.WaitGroup) {
	if d.Request.Entry != nil {
		n.Merge([]Entry{*d.Request.Entry})
	}
	n.mu.Lock()
	defer n.mu.Unlock()
	h := &n.handled
	if d.Request.Action == getDigest {
		n.options.Send(d.from, message{ID: d.ID, Response: &Response{Digest: n.entries.hashEntries()}}.encode())
		return
	}
	if i := slices.IndexFunc(h.ring[:], func(r handledRequest) bool { return r.id == d.ID }); i >= 0 {
		if packet := h.ring[i].response; packet != nil {
			n.options.Send(d.from, packet)
		}
		return
	}
	if h.running == maxHandlers {
		return
	}
	slot := &h.ring[h.next]
	*slot, h.next = handledRequest{id: d.ID}, (h.next+1)%len(h.ring)
	h.running++
	handlers.Go(func() { // this goroutine ends with ctx, and Node.Run waits for it
		response := n.options.Handle(ctx, *d.Request)
		packet := message{ID: d.ID, Response: &response}.encode()
		n.options.Send(d.from, packet)
		n.mu.Lock()
		defer n.mu.Unlock()
		if h.running--; slot.id == d.ID {
			slot.response = packet
		}
	})
}
