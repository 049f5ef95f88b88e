//go:build torture

package session_test

import "testing"

func TestTortureAbortedHandshakes(t *testing.T) { abortHandshakes(t, 10_000) }
