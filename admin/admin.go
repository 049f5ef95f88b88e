// Package admin is the operator's doors: metrics, health and commands over HTTP, and what
// the SQL console answers.
//
// It sees the rest of the proxy only through a Source. What it shows is read
// when somebody asks; nothing here costs a query anything.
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

// Source is what admin shows. Its functions are called by any goroutine, once
// per request that needs them.
type Source struct {
	// Snapshot gives the figures of the moment.
	Snapshot func() Snapshot
	// Counters tells of counters that are no part of it: their names, without lsnproxy_, what
	// they count, and how far they are; nil: there are none.
	Counters func(tell func(name, help string, value uint64))
	// Ready says, for people, in what way the proxy can serve; the error why it
	// cannot.
	Ready func() (string, error)
	// Status gives what this proxy knows of the others and of the servers; nil: no
	// /status.
	Status func() Status
	// Vote gives a member a vote or takes it away; nil: nobody can.
	Vote func(ctx context.Context, id string, add bool) error
	// Clients, Servers and Config are for SHOW; nil: there is nothing to show.
	Clients func() []Client
	Servers func() []Server
	Config  func() []Setting
	// Writes says why nothing new can be written through this proxy at the moment; nil:
	// something can, or nobody knows.
	Writes func() error
	// VoteAlone makes this proxy the only voter; nil: it cannot.
	VoteAlone func(ctx context.Context) error
	// Maintain announces work on the servers for a while, or with 0 ends it; nil: nobody can.
	Maintain func(ctx context.Context, d time.Duration) error
	// Activity asks the servers what they are doing, for SHOW ACTIVITY; nil: they are not
	// asked. The texts of statements are among it.
	Activity func() []Activity
	// Switchover has another server lead, the one named or the best; nil: nobody can.
	Switchover func(ctx context.Context, to string) error
	// Gate pauses databases, and the like; nil: nobody can.
	Gate Gate
	// Changes are those of the leader that this proxy has seen, where Status has no record of
	// them; nil: it has seen none.
	Changes func() []Failover
	// PgBouncer has the console answer as PgBouncer's does; nil: it does not.
	PgBouncer *PgBouncer
}

// NewRegistry makes a registry of the proxy's metrics, of those of the Go runtime
// and of those of the process.
func NewRegistry(source Source, version string) *prometheus.Registry {
	r := prometheus.NewRegistry()
	if source.Counters != nil {
		r.MustRegister(counterCollector(source.Counters))
	}
	r.MustRegister(
		&collector{snapshot: source.Snapshot, version: version},
		collectors.NewGoCollector(),
		collectors.NewProcessCollector(collectors.ProcessCollectorOpts{}),
	)
	return r
}

// Handler answers on these paths: / with a page for people, which is made from /overview;
// /metrics in Prometheus's formats; /healthz
// with 200 while the process lives; /readyz with 200 while the proxy can serve,
// else 503, and the reason in either case; /readyz?write likewise while it can write;
// /status with a Status in JSON; /show/NAME with what the console's SHOW NAME shows; PUT and
// DELETE /voters/ID and /maintenance; POST /voters/alone, /switchover, /pause and /reload.
func Handler(source Source, version string, log *slog.Logger) http.Handler {
	registry := NewRegistry(source, version)
	mux := http.NewServeMux()
	mux.Handle("GET /metrics", promhttp.HandlerFor(registry, promhttp.HandlerOpts{
		ErrorLog: slog.NewLogLogger(log.Handler(), slog.LevelError),
		// One bad figure must not hide the others.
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
	source.registerGateHandlers(mux)
	source.registerShowHandler(mux)
	source.registerPageHandlers(mux)
	return mux
}

// handleReadyz answers GET /readyz. A proxy that may only read is ready, unless it is asked
// whether it may write.
func (s *Source) handleReadyz(w http.ResponseWriter, r *http.Request) {
	text, err := s.Ready()
	if err == nil && s.Writes != nil {
		if writeErr := s.Writes(); writeErr != nil && r.URL.Query().Has("write") {
			err = writeErr
		} else if writeErr != nil {
			text += ", reads only: " + writeErr.Error()
		}
	}
	if err != nil {
		http.Error(w, "not ready: "+err.Error(), http.StatusServiceUnavailable)
		return
	}
	io.WriteString(w, "ready: "+text+"\n")
}

// Port serves a handler on one address.
type Port struct {
	listener net.Listener
	http     *http.Server
	done     chan struct{}
}

// Listen opens address and serves handler there until Close.
func Listen(address string, handler http.Handler, log *slog.Logger) (*Port, error) {
	return ListenTLS(address, nil, handler, log)
}

// ListenTLS is Listen where all is encrypted, unless config is nil.
func ListenTLS(address string, config *tls.Config, handler http.Handler, log *slog.Logger) (*Port, error) {
	ln, err := net.Listen("tcp", address)
	if err != nil {
		return nil, fmt.Errorf("open the HTTP port: %w", err)
	}
	return Serve(ln, config, handler, log), nil
}

// Serve is ListenTLS on a socket that is open. It closes it in the end.
func Serve(ln net.Listener, config *tls.Config, handler http.Handler, log *slog.Logger) *Port {
	if config != nil {
		ln = tls.NewListener(ln, config)
	}
	s := &Port{
		listener: ln,
		http: &http.Server{
			Handler:           recordPanics(handler, log),
			ReadHeaderTimeout: 5 * time.Second, // whoever connects and says nothing is let go
			IdleTimeout:       2 * time.Minute,
			ErrorLog:          slog.NewLogLogger(log.Handler(), slog.LevelWarn),
		},
		done: make(chan struct{}),
	}
	// Ended by Close, which waits for it.
	go func() {
		defer close(s.done)
		if err := s.http.Serve(ln); !errors.Is(err, http.ErrServerClosed) {
			log.Error("the HTTP port is closed", "error", err)
		}
	}()
	return s
}

// Addr is the address it listens on.
func (s *Port) Addr() net.Addr { return s.listener.Addr() }

// Close stops listening, gives answers under way a second and cuts off the rest.
func (s *Port) Close() {
	ctx, cancel := context.WithTimeout(context.Background(), time.Second)
	defer cancel()
	if s.http.Shutdown(ctx) != nil {
		s.http.Close()
	}
	<-s.done
}
