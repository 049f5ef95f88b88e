package rejoin

import (
	"context"
	"os"
	"path/filepath"
	"testing"

	"go.uber.org/goleak"

	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
)

func TestMain(m *testing.M) {
	if path := os.Getenv(callerVariable); path != "" {
		_, err := (&Rejoin{Bin: filepath.Dir(path)}).runProgram(context.Background(), filepath.Base(path))
		panic(err) // not reached: the test kills this process first
	}
	goleak.VerifyTestMain(pgtest.FailOnPanics(m))
}

// Short names for the shared test helpers.
var must, soon, eventually = pgtest.Must, pgtest.Soon, pgtest.Eventually
