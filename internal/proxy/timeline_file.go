package proxy

import (
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"

	"github.com/lsnproxy/lsnproxy/lagwatch"
	"github.com/lsnproxy/lsnproxy/topology"
)

// timelineFile stores the newest known timeline in the file that monitor.memory names. Without the
// file, a restarted proxy that reaches only a former leader cannot tell that this server was
// replaced. One goroutine does all the writing.
type timelineFile struct {
	path       string        // empty if no file is configured
	changed    chan struct{} // capacity 1; signals that the proxy may know a newer timeline than the file
	handedOver atomic.Bool   // set once the new process of a take-over writes the file
	writer     sync.WaitGroup
}

// readTimelineFile returns the timeline stored in file, or the zero Timeline if there is no such
// file.
func readTimelineFile(file string) (t lagwatch.Timeline, err error) {
	text, err := os.ReadFile(file)
	if file == "" || errors.Is(err, fs.ErrNotExist) {
		return t, nil
	}
	if err == nil {
		_, err = fmt.Sscanf(string(text), "system %d timeline %d\n", &t.System, &t.Number)
	}
	if err != nil {
		return t, fmt.Errorf("monitor.memory: %s: %w", file, err)
	}
	return t, nil
}

// startWriter starts a goroutine that writes the newest known timeline to the file whenever a
// change is signaled.
func (m *timelineFile) startWriter(board *topology.Board, log *slog.Logger) {
	if m.path == "" {
		return
	}
	// this goroutine runs until the timelineFile is closed
	m.writer.Go(func() {
		for range m.changed {
			if m.handedOver.Load() {
				continue
			}
			v := board.View()
			if err := m.write(lagwatch.Timeline{System: v.System, Number: v.History.Timeline}); err != nil {
				log.Warn("could not write the timeline to the monitor.memory file", "error", err)
			}
		}
	})
}

// notifyChanged tells the goroutine that writes the file that there is a newer timeline. It does
// not block.
func (m *timelineFile) notifyChanged() {
	select {
	case m.changed <- struct{}{}:
	default:
	}
}

// close waits for pending writes. notifyChanged must not be called afterwards.
func (m *timelineFile) close() {
	close(m.changed)
	m.writer.Wait()
}

// write atomically replaces the timeline in the file.
func (m *timelineFile) write(t lagwatch.Timeline) error {
	f, err := os.CreateTemp(filepath.Dir(m.path), filepath.Base(m.path)+".*")
	if err != nil {
		return err
	}
	_, err = fmt.Fprintf(f, "system %d timeline %d\n", t.System, t.Number)
	if err = errors.Join(err, f.Sync(), f.Close()); err == nil {
		err = os.Rename(f.Name(), m.path)
	}
	if err != nil {
		_ = os.Remove(f.Name())
	}
	return err
}
