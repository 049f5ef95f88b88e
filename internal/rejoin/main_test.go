package rejoin

import (
	"context"
	"os"
	"testing"

	"go.uber.org/goleak"

	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
)

func TestMain(m *testing.M) {
	if dir := os.Getenv(callerVariable); dir != "" {
		_, err := (&Rejoin{Bin: dir}).runProgram(context.Background(), "program")
		panic(err) // not reached: the test kills this process first
	}
	goleak.VerifyTestMain(pgtest.FailOnPanics(m))
}

// Short names for the shared test helpers.
var must, soon, eventually = pgtest.Must, pgtest.Soon, pgtest.Eventually
