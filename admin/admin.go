package admin

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/collectors"
	"github.com/prometheus/client_golang/prometheus/promhttp"
)

// Source supplies the data that admin reports and the commands that it runs. Its functions must be
// safe for concurrent use: they are called from the goroutine of each request that needs them.
type Source struct {
	// Snapshot returns the current statistics.
	Snapshot func() Snapshot
	// Counters calls its argument for each counter that is not part of Snapshot, with the counter's
	// name (without the lsnproxy_ prefix), help text and value. It may be nil.
	Counters func(tell func(name, help string, value uint64))
	// Ready returns a description of what the proxy can serve, or an error that says why it cannot
	// serve clients.
	Ready func() (string, error)
	// Status returns the state of the nodes and of the other proxies. If it is nil, /status is not
	// served.
	Status func() Status
	// Vote adds the proxy with the given ID to the voters that elect the coordinator, or removes
	// it. If the function is nil, /voters/ID is not served.
	Vote func(ctx context.Context, id string, add bool) error
	// Clients, Servers and Config return the rows of SHOW CLIENTS, SHOW SERVERS and SHOW CONFIG. A
	// nil function gives an empty table, but Clients and Servers are required if the field
	// PgBouncer is set.
	Clients func() []Client
	Servers func() []Server
	Config  func() []Setting
	// Writes returns an error that says why this proxy currently accepts no new writes, or nil if
	// it accepts them. If the function is nil, writes are assumed to work.
	Writes func() error
	// VoteAlone makes this proxy the only voter in the election of the coordinator. If the function
	// is nil, /voters/alone is not served.
	VoteAlone func(ctx context.Context) error
	// Maintain starts a maintenance window of length d, during which an unresponsive leader is not
	// replaced. A d of 0 ends the window. If the function is nil, maintenance commands are not
	// supported.
	Maintain func(ctx context.Context, d time.Duration) error
	// SetDead declares a server dead or withdraws the declaration, and returns a description of the
	// effect. If the function is nil, these commands are not supported.
	SetDead func(ctx context.Context, change DeadServerChange) (string, error)
	// Adopt makes a server that someone else has promoted the leader, and returns a description of the
	// effect. If the function is nil, the command is not supported.
	Adopt func(ctx context.Context, address string, acceptDataLoss bool) (string, error)
	// Activity queries pg_stat_activity on the nodes, for SHOW ACTIVITY. The result includes the
	// text of statements. If it is nil, the table is empty.
	Activity func() []Activity
	// Queries returns the statistics per statement, for SHOW QUERIES. Over HTTP the statistics are
	// served only to requests with a valid bearer token. If the function is nil, the table is
	// empty.
	Queries func() []Query
	// Backends queries pg_stat_activity on the nodes for the HTTP route POST /show/activity, which
	// omits the text of statements. If the function is nil, that route is not served.
	Backends func() []Activity
	// Switchover promotes the given node, or the best candidate if the address is empty. If the
	// function is nil, switchover is not supported.
	Switchover func(ctx context.Context, to string) error
	// SwitchoverDespiteSlots is like Switchover, but goes ahead if logical replication slots are lost.
	SwitchoverDespiteSlots func(ctx context.Context, to string) error
	// Gate runs PAUSE, RESUME, RELOAD and the other control commands. If it is nil, they are
	// refused.
	Gate Gate
	// Controls returns the restrictions that an operator has put in force on this proxy, such as
	// pauses and blocked statements. The function may be nil.
	Controls func() []Control
	// Operator runs the commands that affect all proxies of a cluster. If it is nil, they are
	// refused.
	Operator Operator
	// HasDatabase reports whether clients can use a database of this name. If the function is nil,
	// console commands such as PAUSE accept every database name.
	HasDatabase func(ctx context.Context, name string) (bool, error)
	// Changes returns the leader changes that this proxy has observed. The function is used only if
	// the proxy takes part in no election (Status.Cluster is nil), and may be nil.
	Changes func() []Failover
	// PgBouncer, if set, makes the console return PgBouncer's tables for the SHOW commands that
	// PgBouncer has.
	PgBouncer *PgBouncer
}

// NewRegistry returns a registry with the metrics of the proxy, the Go runtime and the process.
func NewRegistry(source Source, version string) *prometheus.Registry {
	r := prometheus.NewRegistry()
	if source.Counters != nil {
		r.MustRegister(counterCollector(source.Counters))
	}
	r.MustRegister(
		&collector{snapshot: source.snapshotWithHealth, version: version},
		collectors.NewGoCollector(),
		collectors.NewProcessCollector(collectors.ProcessCollectorOpts{}),
	)
	return r
}

// Handler returns the HTTP API and the web UI. It serves:
//
//   - GET /: the web UI, which polls GET /overview
//   - GET /metrics: metrics in Prometheus's formats
//   - GET /healthz: 200 while the process runs
//   - GET /readyz: 200 while the proxy can serve clients, otherwise 503; the body gives the reason
//   - GET /readyz?write: like /readyz, but also 503 while the proxy cannot write or the leader cannot commit
//   - GET /readyz?strict: 503 whenever clients are blocked, also by a pause or an exhausted pool
//   - GET /status: a Status as JSON
//   - GET /show/NAME: the rows of the console's SHOW NAME as JSON
//   - POST /show/activity: the rows of SHOW ACTIVITY as JSON, without statement text
//   - PUT and DELETE /voters/ID, /maintenance and /dead-servers/NODE
//   - POST /voters/alone, /switchover, /pause and /reload
//   - PUT and DELETE /blocks/FINGERPRINT, /drains/NODE and /write-pause
//   - POST /write-pause, /clients/ID/cancel and /clients/ID/disconnect
func Handler(source Source, version string, log *slog.Logger) http.Handler {
	registry := NewRegistry(source, version)
	mux := http.NewServeMux()
	mux.Handle("GET /metrics", promhttp.HandlerFor(registry, promhttp.HandlerOpts{
		ErrorLog: slog.NewLogLogger(log.Handler(), slog.LevelError),
		// An error in one metric must not hide the other metrics.
		ErrorHandling: promhttp.ContinueOnError,
		Registry:      registry,
	}))
	mux.HandleFunc("GET /healthz", func(w http.ResponseWriter, _ *http.Request) {
		io.WriteString(w, "alive\n")
	})
	mux.HandleFunc("GET /readyz", source.handleReadyz)
	source.registerStatusHandlers(mux)
	source.registerSwitchoverHandler(mux)
	source.registerMaintenanceHandlers(mux)
	source.registerDeadServerHandlers(mux)
	source.registerControlHandlers(mux)
	source.registerClusterCommandHandlers(mux)
	source.registerShowHandler(mux)
	source.registerActivityHandlers(mux)
	source.registerWebUIHandlers(mux)
	return mux
}

// Port is an HTTP server that listens on one address.
type Port struct {
	listener net.Listener
	http     *http.Server
	done     chan struct{}
}

// Listen listens on address and serves handler until Close is called.
func Listen(address string, handler http.Handler, log *slog.Logger) (*Port, error) {
	return ListenTLS(address, nil, handler, log)
}

// ListenTLS is like Listen, but serves HTTPS unless config is nil.
func ListenTLS(address string, config *tls.Config, handler http.Handler, log *slog.Logger) (*Port, error) {
	ln, err := net.Listen("tcp", address)
	if err != nil {
		return nil, fmt.Errorf("open the HTTP port: %w", err)
	}
	return Serve(ln, config, handler, log), nil
}

// Serve is like ListenTLS, but uses an open listener. Closing the Port closes the listener.
func Serve(ln net.Listener, config *tls.Config, handler http.Handler, log *slog.Logger) *Port {
	if config != nil {
		ln = tls.NewListener(ln, config)
	}
	s := &Port{
		listener: ln,
		http: &http.Server{
			Handler:           recordPanics(handler, log),
			ReadHeaderTimeout: 5 * time.Second, // disconnects clients that send no request
			IdleTimeout:       2 * time.Minute,
			ErrorLog:          slog.NewLogLogger(log.Handler(), slog.LevelWarn),
		},
		done: make(chan struct{}),
	}
	// Close stops this goroutine and waits for it.
	go func() {
		defer close(s.done)
		if err := s.http.Serve(ln); !errors.Is(err, http.ErrServerClosed) {
			log.Error("HTTP server stopped unexpectedly", "error", err)
		}
	}()
	return s
}

// Addr returns the listener's address.
func (s *Port) Addr() net.Addr { return s.listener.Addr() }

// Close stops listening, waits up to a second for running requests, and then closes their
// connections.
func (s *Port) Close() {
	ctx, cancel := context.WithTimeout(context.Background(), time.Second)
	defer cancel()
	if s.http.Shutdown(ctx) != nil {
		s.http.Close()
	}
	<-s.done
}
