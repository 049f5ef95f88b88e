package session_test

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/lsnproxy/lsnproxy/internal/testkit/equivalence"
	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
)

// TestScenes plays the minimized scenes in testdata/scenes, which random tests have found. The
// first line of each file says how to play it.
func TestScenes(t *testing.T) {
	t.Parallel()
	files, err := filepath.Glob("testdata/scenes/*.txt")
	if err != nil || len(files) == 0 {
		t.Fatalf("no scenes: %v", err)
	}
	st := newSceneEnv(t)
	for i, file := range files {
		t.Run(strings.TrimSuffix(filepath.Base(file), ".txt"), func(t *testing.T) {
			if i%6 != 0 {
				pgtest.Long(t)
			}
			text, err := os.ReadFile(file)
			if err != nil {
				t.Fatal(err)
			}
			var a playOptions
			first, _, _ := strings.Cut(string(text), "\n")
			if _, err := fmt.Sscanf(first, "# pool %d", &a.pool); err != nil {
				t.Fatalf("%q: %v", first, err)
			}
			a.together = strings.HasSuffix(first, " together")
			scene, err := equivalence.ReadScene(string(text))
			if err != nil {
				t.Fatal(err)
			}
			st := st
			if strings.HasSuffix(first, " begin on server") {
				st.change = beginOnServer
			}
			st.expectSameResponses(t, scene, a)
		})
	}
}
