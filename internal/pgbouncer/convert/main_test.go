package convert

import (
	"os"
	"testing"

	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
)

func TestMain(m *testing.M) { os.Exit(pgtest.FailOnPanics(m).Run()) }
