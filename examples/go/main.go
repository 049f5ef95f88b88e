// Command go is an example web service that stores notes. It shows how to pass lsnproxy's session
// token between services. The response to a write carries the write's token, and a read that
// presents the token sees the write, even on a follower. The Python service in examples/python
// accepts the same tokens.
package main

import (
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"io"
	"log"
	"net/http"
	"os"
	"os/signal"
	"regexp"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgxpool"
)

const (
	tokenHeader = "Lsnproxy-Token" // for services and scripts
	tokenCookie = "lsnproxy_token" // for browsers, which send it back automatically
)

func main() {
	listen := flag.String("listen", "127.0.0.1:8081", "serve on `HOST:PORT`")
	flag.Parse()
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt)
	defer stop()
	pool, err := pgxpool.New(ctx, "") // configured by PGHOST, PGPORT and so on
	if err != nil {
		log.Fatal(err)
	}
	defer pool.Close()
	s := &http.Server{Addr: *listen, Handler: newHandler(pool)}
	// Stop the server on an interrupt.
	go func() {
		<-ctx.Done()
		_ = s.Close()
	}()
	log.Printf("serving on http://%s/notes", *listen)
	if err := s.ListenAndServe(); !errors.Is(err, http.ErrServerClosed) {
		log.Fatal(err)
	}
}

func newHandler(pool *pgxpool.Pool) http.Handler {
	mux := http.NewServeMux()
	handle := func(pattern string, f func(http.ResponseWriter, *http.Request, *pgxpool.Pool) error) {
		mux.HandleFunc(pattern, func(w http.ResponseWriter, r *http.Request) {
			if err := f(w, r, pool); err != nil {
				writeError(w, err)
			}
		})
	}
	handle("POST /notes", addNote)
	handle("GET /notes", listNotes)
	return mux
}

// addNote inserts a note and returns the write's token in a header and a cookie.
func addNote(w http.ResponseWriter, r *http.Request, pool *pgxpool.Pool) error {
	text, err := io.ReadAll(http.MaxBytesReader(w, r.Body, 1000))
	if err != nil {
		return err
	}
	conn, err := pool.Acquire(r.Context())
	if err != nil {
		return err
	}
	defer conn.Release()
	if _, err := conn.Exec(r.Context(), "INSERT INTO notes(text) VALUES ($1)", string(text)); err != nil {
		return err
	}
	// The proxy has already sent the token as a ParameterStatus message, so reading it needs no
	// round trip.
	if token := conn.Conn().PgConn().ParameterStatus("lsnproxy.token"); token != "" {
		w.Header().Set(tokenHeader, token)
		http.SetCookie(w, &http.Cookie{Name: tokenCookie, Value: token, Path: "/", HttpOnly: true, SameSite: http.SameSiteLaxMode})
	}
	w.WriteHeader(http.StatusCreated)
	return nil
}

// listNotes returns all notes, including every write that the client's token covers.
func listNotes(w http.ResponseWriter, r *http.Request, pool *pgxpool.Pool) error {
	hint, err := tokenHint(r)
	if err != nil {
		return err
	}
	// The hint makes the query text differ each time, so it is not worth preparing.
	rows, err := pool.Query(r.Context(), hint+"SELECT text FROM notes ORDER BY id", pgx.QueryExecModeExec)
	if err != nil {
		return err
	}
	notes, err := pgx.CollectRows(rows, pgx.RowTo[string])
	if err != nil {
		return err
	}
	w.Header().Set("Content-Type", "application/json")
	return json.NewEncoder(w).Encode(notes)
}

// tokenPattern validates a token. The token is untrusted input that is inserted into SQL text.
var tokenPattern = regexp.MustCompile(`^[0-9]{1,20}:[0-9]{1,10}:[0-9A-F]{1,8}/[0-9A-F]{1,8}$`)

// errInvalidToken reports that the client sent a malformed token.
var errInvalidToken = errors.New("invalid token")

// tokenHint returns the SQL comment that passes the client's token to the proxy, or "" if the
// request has no token. The header takes precedence over the cookie.
func tokenHint(r *http.Request) (string, error) {
	value := r.Header.Get(tokenHeader)
	if c, err := r.Cookie(tokenCookie); value == "" && err == nil {
		value = c.Value
	}
	switch {
	case value == "":
		return "", nil
	case !tokenPattern.MatchString(value):
		return "", errInvalidToken
	}
	return fmt.Sprintf("/* lsnproxy: token=%s */ ", value), nil
}

// writeError sends an error response. SQLSTATE 22023 means that the token belongs to another
// cluster or lies in the future. LS001 and LS003 mean that the token's write was lost, or may have
// been lost, in a failover. Such a token will never be accepted, so the cookie is deleted.
func writeError(w http.ResponseWriter, err error) {
	status := http.StatusInternalServerError
	var e *pgconn.PgError
	switch {
	case errors.Is(err, errInvalidToken), errors.As(err, &e) && e.Code == "22023":
		status = http.StatusBadRequest
	case errors.As(err, &e) && (e.Code == "LS001" || e.Code == "LS003"):
		status = http.StatusConflict
	}
	if status != http.StatusInternalServerError {
		http.SetCookie(w, &http.Cookie{Name: tokenCookie, Path: "/", MaxAge: -1})
	}
	http.Error(w, err.Error(), status)
}
