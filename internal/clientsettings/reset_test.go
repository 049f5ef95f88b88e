package clientsettings

import (
	"testing"

	"github.com/lsnproxy/lsnproxy/route"
)

func TestScopeOfAResetWithoutACatalog(t *testing.T) {
	for name, c := range map[string]struct {
		class route.Class
		want  bool
	}{
		"local":             {route.Class{Sets: "? lock_timeout", Resets: "lock_timeout search_path"}, false},
		"for the session":   {route.Class{Sets: "? search_path", Resets: "search_path"}, true},
		"RESET ALL":         {route.Class{Sets: "? all", Resets: "all"}, true},
		"hidden":            {route.Class{Sets: "? lock_timeout", Resets: "lock_timeout"}, true},
		"too many settings": {route.Class{Sets: "?", Resets: "search_path", Pin: route.PinSetting}, true},
	} {
		c.class.Multi, c.class.Reset = true, route.ResetSettings
		if got := outlastsTxn(&c.class, "search_path"); got != c.want {
			t.Errorf("%s: the reset outlasts the transaction: %v", name, got)
		}
	}
}
