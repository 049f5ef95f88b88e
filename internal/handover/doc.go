// Package handover defines the protocol by which a new lsnproxy process takes over from a running
// one, and its transport: framed messages with attached file descriptors, over a Unix socket that
// only the same user can reach. Package proxy implements both sides.
//
// A take-over has these steps. If one fails before step 4, the old process continues unchanged.
//
//  1. The new process sends a [Request]. The old process responds with an [Offer] and copies of its
//     listening sockets, and continues to accept clients.
//  2. The new process connects to the servers and finds the leader.
//  3. If the proxy votes or may promote a server, the new process requests the election state and
//     waits for its own write lease. Should it exit now, the old process resumes with that state.
//  4. The new process accepts clients and sends [KindServing].
//  5. The old process stops accepting, sends each client that can be transferred, and serves the
//     others until they leave or its time limit expires.
//
// The two processes can be different releases. The framing, the message kinds and the JSON field
// names must therefore stay the same for a given [ProtocolVersion]. After step 4 both sides ignore
// message kinds and commands that they do not know, so adding one needs no new version.
//
// protocol.go has the messages, link.go the framing, and socket.go the socket and its access checks.
package handover
