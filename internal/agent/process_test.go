package agent

import (
	"testing"

	"github.com/lsnproxy/lsnproxy/pgcluster"
	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
)

func TestServerInAnotherDirectoryWithTheSamePathIsNotFound(t *testing.T) {
	t.Parallel()
	data := pgtest.Start(t, pgcluster.Options{}).Leader().DataDir()
	for name, c := range map[string]struct {
		dir   directory
		found bool
	}{
		"the server's":         {identifyDirectory(data), true},
		"a failed file system": {directory{path: data}, true},
		"another container's":  {directory{data, identifyDirectory(t.TempDir()).id}, false},
	} {
		if pids := c.dir.findServerProcesses(); len(pids) > 0 != c.found {
			t.Errorf("%s: found %v", name, pids)
		}
	}
}
