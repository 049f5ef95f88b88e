package pgtest

import (
	"fmt"
	"os"
	"slices"
	"strings"
	"sync"

	"github.com/lsnproxy/lsnproxy/internal/panics"
)

// Tests runs a package's tests and returns the exit status. *testing.M implements it.
type Tests interface{ Run() int }

// FailOnPanics wraps a package's tests so that they also fail if a panic was recovered while they
// ran, in this process or in one that inherited its environment. A test that causes a panic on
// purpose must call ExpectPanic.
func FailOnPanics(tests Tests) Tests { return panicCheck{tests} }

var expectedPanics struct {
	sync.Mutex
	texts []string
}

// ExpectPanic allows one recovered panic whose value or stack contains text.
func ExpectPanic(text string) {
	expectedPanics.Lock()
	defer expectedPanics.Unlock()
	expectedPanics.texts = append(expectedPanics.texts, text)
}

type panicCheck struct{ tests Tests }

func (c panicCheck) Run() int {
	if os.Getenv(panics.FileVariable) != "" { // this is a child process, whose parent checks for panics
		return c.tests.Run()
	}
	code, records, err := c.runRecording()
	if err != nil {
		fmt.Fprintln(os.Stderr, "FAIL: cannot check for recovered panics:", err)
		return 1
	}
	expectedPanics.Lock()
	defer expectedPanics.Unlock()
	for _, record := range strings.Split(records, panics.Prefix)[1:] {
		if i := slices.IndexFunc(expectedPanics.texts, func(text string) bool { return strings.Contains(record, text) }); i >= 0 {
			expectedPanics.texts = slices.Delete(expectedPanics.texts, i, i+1)
			continue
		}
		fmt.Fprint(os.Stderr, "FAIL: ", panics.Prefix, record)
		code = 1
	}
	return code
}

// runRecording runs the tests and returns what was written to the panic file meanwhile.
func (c panicCheck) runRecording() (code int, records string, err error) {
	file, err := os.CreateTemp("", "lsnproxy-panics-")
	if err != nil {
		return 0, "", err
	}
	defer os.Remove(file.Name())
	if err := file.Close(); err != nil {
		return 0, "", err
	}
	if err := os.Setenv(panics.FileVariable, file.Name()); err != nil {
		return 0, "", err
	}
	defer os.Unsetenv(panics.FileVariable)
	code = c.tests.Run()
	text, err := os.ReadFile(file.Name())
	return code, string(text), err
}
