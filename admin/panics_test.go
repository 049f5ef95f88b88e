package admin

import (
	"io"
	"log/slog"
	"net/http"
	"testing"

	"github.com/lsnproxy/lsnproxy/internal/panics"
	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
)

func TestHandlerPanicIsCountedAndFailsTheRequest(t *testing.T) {
	port, err := Listen("127.0.0.1:0", http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		_, _ = io.WriteString(w, "done")
		panic("planted in a handler")
	}), slog.New(slog.DiscardHandler))
	if err != nil {
		t.Fatal(err)
	}
	defer port.Close()
	pgtest.ExpectPanic("planted in a handler")
	before := panics.Count()
	if response, err := http.Post("http://"+port.Addr().String(), "", nil); err == nil {
		_ = response.Body.Close()
		t.Errorf("the request was answered with %s", response.Status)
	}
	if n := panics.Count() - before; n != 1 {
		t.Errorf("%d panics were counted", n)
	}
}
