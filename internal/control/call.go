package control

import (
	"context"
	"math/rand/v2"
	"slices"
	"sync"
	"time"
)

// Request is a question or command for another proxy.
type Request struct {
	Action    string `json:"action"`
	Entry     *Entry `json:"entry,omitempty"`  // merged before the request is handled
	Client    uint64 `json:"client,omitempty"` // a client's ID
	PID       uint32 `json:"pid,omitempty"`    // the process ID that a client received
	Role      string `json:"role,omitempty"`   // the role that the client with PID must have
	Terminate bool   `json:"terminate,omitempty"`
}

// The values of Request.Action.
const (
	Confirm      = "confirm"       // report whether Entry is applied
	SignalClient = "signal client" // cancel or disconnect Client
	FindPID      = "find pid"      // describe the clients with PID
	SignalPID    = "signal pid"    // cancel or disconnect the client with PID and Role
	getDigest    = "digest"
)

// Response is the result of a Request.
type Response struct {
	Error   string  `json:"error,omitempty"`
	Writers int     `json:"writers,omitempty"` // for Confirm: sessions that a write pause still waits for
	Found   bool    `json:"found,omitempty"`   // for SignalClient: the client exists
	Owners  []Owner `json:"owners,omitempty"`  // for FindPID
	Digest  uint64  `json:"digest,omitempty"`
}

// Owner describes the client that received a process ID. It mirrors session.PIDOwner.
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

// Sync exchanges entries with the peers until all of them have the same entries as this Node, or
// ctx ends.
func (n *Node) Sync(ctx context.Context, peers []string) {
	for {
		n.options.Send("", message{Digest: n.digest()}.encode())
		responses, own := n.Call(ctx, peers, Request{Action: getDigest}), n.digest()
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

// maxHandlers limits the requests that are handled at once. The sender repeats a dropped request.
const maxHandlers = 16

// handleRequest starts a handler for a new request, or repeats the response to an earlier one. The
// handler has its own goroutine because it may use Call, which needs Run to continue.
func (n *Node) handleRequest(ctx context.Context, d delivery, handlers *sync.WaitGroup) {
	if d.Request.Entry != nil {
		n.Merge([]Entry{*d.Request.Entry})
	}
	n.mu.Lock()
	defer n.mu.Unlock()
	h := &n.handled
	if d.Request.Action == getDigest {
		n.options.Send(d.from, message{ID: d.ID, Response: &Response{Digest: n.entries.digest()}}.encode())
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
	handlers.Go(func() { // ends with ctx; Run waits for it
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
