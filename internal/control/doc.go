// Package control spreads an operator's commands over the proxies of a cluster. It does no I/O
// itself: the caller supplies a transport that may lose, repeat and reorder packets.
//
// A lasting control, such as a blocked statement, is an [Entry]. Every proxy keeps the newest entry
// for each control, including entries that say that a control was lifted. A proxy sends a changed
// entry to all others at once, and a digest of its entries every second. A proxy that receives a
// digest other than its own responds with all of its entries. So the entries reach a proxy that was
// down or joins later, without a coordinator or a majority. They are kept in memory only.
//
// [Node.Call] sends a request to other proxies and collects their responses. The caller uses it to
// confirm a control, and for commands that act once, such as disconnecting a client.
//
// Earlier versions of the proxy ignore these packets, and so never respond.
//
// # Files
//
//   - state.go: the entries and how they merge
//   - node.go: changes, their exchange, and the expiry of held entries
//   - call.go: requests and responses
//   - packet.go: the packet format
package control
