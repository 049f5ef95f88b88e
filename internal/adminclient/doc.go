// Package adminclient is the client of a running proxy's HTTP API. Commands such as "lsnproxy
// status" use it, and so does a proxy that forwards a request to the coordinator.
//
// Each request uses a new connection. The client follows redirects to the coordinator with its
// token, but never from HTTPS to HTTP.
//
// client.go and credentials.go send requests, pause.go holds a pause open, and status*.go and
// show.go format responses as text.
package adminclient
