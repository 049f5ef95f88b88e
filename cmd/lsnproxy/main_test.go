package main

import (
	"cmp"
	"context"
	"os"
	"testing"

	"github.com/rogpeppe/go-internal/testscript"

	"github.com/lsnproxy/lsnproxy/internal/config"
	"github.com/lsnproxy/lsnproxy/internal/panics"
	"github.com/lsnproxy/lsnproxy/pgcluster"
	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
)

// TestMain puts the test binary on PATH as lsnproxy, so that tests can run the program without
// building it.
func TestMain(m *testing.M) {
	startCluster = func(ctx context.Context, o pgcluster.Options) (*pgcluster.Cluster, error) {
		return pgcluster.Start(ctx, pgtest.Quick(o))
	}
	testscript.Main(pgtest.FailOnPanics(m), map[string]func(){"lsnproxy": main})
}

// TestScripts runs the scripts in testdata/script, which check the output and exit status of the
// commands.
func TestScripts(t *testing.T) {
	keepCaches := func(env *testscript.Env) error { // scripts run without a home directory
		dir, _ := os.UserCacheDir() // empty if the user has no cache directory
		env.Setenv("XDG_CACHE_HOME", cmp.Or(dir, env.WorkDir))
		env.Setenv(panics.FileVariable, os.Getenv(panics.FileVariable))
		return nil
	}
	testscript.Run(t, testscript.Params{Dir: "testdata/script", Setup: keepCaches, RequireExplicitExec: true, RequireUniqueNames: true})
}

func mustLoad(t *testing.T, s config.Source) config.Config {
	t.Helper()
	c, err := config.Load(s)
	if err != nil {
		t.Fatal(err)
	}
	return c
}
