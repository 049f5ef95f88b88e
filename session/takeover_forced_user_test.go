package session_test

import (
	"bytes"
	"testing"

	"github.com/lsnproxy/lsnproxy/session"
)

// TestHandOverOfForcedUser checks that a session keeps its forced role, and the client's own name,
// through two take-overs.
func TestHandOverOfForcedUser(t *testing.T) {
	t.Parallel()
	var proxies []*proxy
	for range 3 {
		p := startProxy(t, sharedCluster(t), func(s *settings) {
			s.session.PolicyOf = func(string, string) session.Policy { return session.Policy{ServerUser: "postgres"} }
		})
		p.awaitFollowers(t, 2)
		proxies = append(proxies, p)
	}
	direct := dialRaw(t, sharedCluster(t).Leader().Addr(), nil)
	direct.exchange(query("create role moved_client login password 'pencil'"))
	defer direct.exchange(query("drop role moved_client"))
	conn := proxies[0].connect(t, "user=moved_client&password=pencil")
	for i, p := range proxies[:2] {
		p.handOver(t, proxies[i+1], func(state []byte) []byte {
			if !bytes.Contains(state, []byte(`"client_user":"moved_client"`)) {
				t.Errorf("the client's name is missing from %s", state)
			}
			return state
		})
		awaitClients(t, p, proxies[i+1], 0, 1)
		if got := queryString(t, conn, "select session_user::text"); got != "postgres" {
			t.Errorf("the session's role is %s", got)
		}
	}
}
