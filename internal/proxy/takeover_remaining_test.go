package proxy

import (
	"testing"
	"time"

	"github.com/lsnproxy/lsnproxy/internal/config"
)

func TestIdleLimit(t *testing.T) {
	for _, test := range []struct{ idle, elapsed, want time.Duration }{
		{5 * time.Minute, 0, 5 * time.Minute},
		{5 * time.Minute, 62 * time.Minute, 5 * time.Minute},
		{5 * time.Minute, 63 * time.Minute, 2 * time.Second},
		{0, 62 * time.Minute, 0},
		{0, 63 * time.Minute, 2 * time.Second},
		{time.Millisecond, 0, 2 * time.Second},
	} {
		if got := idleTimeoutAfterTakeOver(config.TakeOver{KeepClients: 70 * time.Minute, KeepIdleClients: test.idle}, test.elapsed); got != test.want {
			t.Errorf("keep_idle_clients %v, after %v: got %v, want %v", test.idle, test.elapsed, got, test.want)
		}
	}
}
