package main

import (
	"os/exec"
	"strings"
	"testing"

	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
)

// TestFleet runs the demo with three proxies. Each proxy must send the first read to a follower,
// and writes through any proxy must be visible through the others, also after the leader is killed.
func TestFleet(t *testing.T) {
	pgtest.Long(t)
	const script = `
set -e
for p in $LSNPROXY_PORTS; do
	# On a busy machine a follower can need more than the default wait to replay the demo's last commit.
	node=$(PGOPTIONS="-c lsnproxy.wait=10s" psql -p $p -At -c "SELECT 1" -c "SHOW lsnproxy.node")
	echo "$node"
	[[ $node = *" follower: "* ]]
done
psql -qc "CREATE TABLE t (k int)"
[ $(echo $LSNPROXY_PORTS | wc -w) = 3 ] && [ $PGPORT = ${LSNPROXY_PORTS%% *} ]
leader=$(psql -At "$LSNPROXY_LEADER" -c "SHOW data_directory")
for p in $LSNPROXY_PORTS; do psql -p $p -qc "INSERT INTO t VALUES ($p)"; done
kill -9 $(head -1 $leader/postmaster.pid)
for p in $LSNPROXY_PORTS; do psql -p $p -qc "INSERT INTO t VALUES ($p)"; done
psql -Atc "BEGIN" -c "SELECT 'rows', count(*), count(DISTINCT k) FROM t" -c "COMMIT"
lsnproxy status || [ $? = 2 ] # status 2 is possible between two write leases
`
	out, err := exec.CommandContext(t.Context(), "lsnproxy", "demo", "--proxies", "3", "--listen", "127.0.0.1:0", "--http", "127.0.0.1:0",
		"--set", "failover.timeout=1s", "--", "bash", "-c", script).CombinedOutput()
	if err != nil || !strings.Contains(string(out), "rows|6|3") || strings.Count(string(out), " alive ") != 3 {
		t.Errorf("%v\n%s", err, out)
	}
}
