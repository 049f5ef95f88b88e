// Package panics records the panics that the process has recovered from. Every recover in the proxy
// calls Record, so that none goes unnoticed by operators or by tests.
package panics

import (
	"fmt"
	"os"
	"runtime/debug"
	"sync/atomic"
)

// FileVariable is the environment variable that names a file to which every recovered panic is
// appended. Tests set it, because it reaches the processes that they start too.
const FileVariable = "LSNPROXY_PANIC_FILE"

// Prefix begins each record in the panic file (see FileVariable). The panic's value follows on the
// same line, then its stack.
const Prefix = "recovered panic: "

var count atomic.Uint64

// Record counts a recovered panic and returns the stack for the caller's log. Call it from the deferred
// function that recovered, where the stack is still the one that panicked.
func Record(value any) (stack string) {
	count.Add(1)
	stack = string(debug.Stack())
	if path := os.Getenv(FileVariable); path != "" {
		// Errors are ignored: the panic is counted and logged in any case.
		if f, err := os.OpenFile(path, os.O_WRONLY|os.O_APPEND|os.O_CREATE, 0o600); err == nil {
			_, _ = fmt.Fprintf(f, "%s%v\n%s", Prefix, value, stack)
			_ = f.Close()
		}
	}
	return stack
}

// Count returns how many panics the process has recovered from.
func Count() uint64 { return count.Load() }
