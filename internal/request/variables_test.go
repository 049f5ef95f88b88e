package request

import (
	"strconv"
	"strings"
	"testing"

	"github.com/lsnproxy/lsnproxy/internal/exchange"
	"github.com/lsnproxy/lsnproxy/internal/prepared"
	"github.com/lsnproxy/lsnproxy/route"
)

// TestPortalPurposesAreBounded binds many portals with long names, as a client can in one transaction.
func TestPortalPurposesAreBounded(t *testing.T) {
	t.Parallel()
	s, explain := new(Request), &prepared.Statement{ParseContext: prepared.ExplainMark}
	for i := range 10 * maxPortalPurposes {
		name := []byte(strconv.Itoa(i) + strings.Repeat("x", 1000))
		if s.RecordPortalPurpose(name, explain, route.Read); s.portalPurposes[string(portalKey(name))].purpose != exchange.PurposeExplain {
			t.Fatalf("portal %d is not recorded", i)
		}
	}
	size := 0
	for name := range s.portalPurposes {
		size += len(name)
	}
	if size > 64<<10 {
		t.Errorf("the names have %d bytes", size)
	}
}
