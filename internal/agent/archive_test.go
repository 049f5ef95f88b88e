package agent

import (
	"strings"
	"testing"

	rejoiner "github.com/lsnproxy/lsnproxy/internal/rejoin"
)

func TestNewLeaderKeepsItsRecordOfTheArchive(t *testing.T) {
	const before, after = "000000010000000000000005", "000000020000000000000009"
	r := archiver{agent: &agent{Options: Options{Data: t.TempDir()}}}
	for _, step := range []struct {
		leads      bool
		told, want string
	}{{false, before, before}, {false, "", before}, {true, after, before}, {false, after, after}} {
		s := state{server: serverState{ready: true, writable: step.leads, timeline: 2}}
		s.order.Archived = step.told
		_, err := r.updateRecord(t.Context(), &s)
		if got := string(rejoiner.ReadOwnFile(r.Data, archiveFile)); err != nil || !strings.Contains(got, step.want) {
			t.Errorf("%+v: %s, %v", step, got, err)
		}
	}
}
