package main

import (
	"bytes"
	"io"
	"time"
)

// logQueueLines is how many lines wait for a reader of the log that has stalled. Later ones are dropped.
const logQueueLines = 4096

// logQueue is a writer that never waits. The agent logs while it holds a server suspended, and
// between the renewals of a lease.
type logQueue struct {
	lines chan []byte
	ended chan struct{}
}

func newLogQueue(out io.Writer) *logQueue {
	q := &logQueue{make(chan []byte, logQueueLines), make(chan struct{})}
	go func() {
		defer close(q.ended)
		for line := <-q.lines; line != nil; line = <-q.lines {
			_, _ = out.Write(line) // there is nowhere to report the error
		}
	}()
	return q
}

func (q *logQueue) Write(line []byte) (int, error) {
	if len(line) > 0 {
		select {
		case q.lines <- bytes.Clone(line):
		default:
		}
	}
	return len(line), nil
}

// close writes the waiting lines, for at most the given time. Later lines are not written.
func (q *logQueue) close(limit time.Duration) {
	timeout := time.After(limit)
	select {
	case q.lines <- nil:
	case <-timeout:
		return
	}
	select {
	case <-q.ended:
	case <-timeout:
	}
}
