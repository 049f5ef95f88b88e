package main

import (
	"fmt"
	"io"
	"strings"
	"testing"
	"time"
)

func TestLogQueueWritesEveryLineInOrder(t *testing.T) {
	var got, want strings.Builder
	q := newLogQueue(&got)
	for i := range logQueueLines {
		fmt.Fprintln(io.MultiWriter(q, &want), i)
	}
	q.close(time.Minute)
	if got.String() != want.String() {
		t.Errorf("wrote %d bytes, want %d", got.Len(), want.Len())
	}
}

func TestLogQueueDoesNotWaitForItsReader(t *testing.T) {
	reader, writer := io.Pipe()
	defer reader.Close()
	q := newLogQueue(writer)
	for i := range 10 * logQueueLines {
		fmt.Fprintln(q, i)
	}
	q.close(time.Millisecond)
	if first, err := io.ReadAll(io.LimitReader(reader, 2)); string(first) != "0\n" {
		t.Errorf("the log begins with %q, %v", first, err)
	}
}
