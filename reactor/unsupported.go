//go:build !linux

package reactor

// The engine needs epoll, eventfd and accept4, so it runs only on Linux. On other platforms this
// undefined name produces a compile error that says so.
var _ = lsnproxy_runs_on_Linux_only
