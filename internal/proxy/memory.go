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

// timelineFile keeps the newest timeline that was seen in a file: an old leader that has come
// back looks like any other to a proxy that has started anew and reaches nothing else.
type timelineFile struct {
	path       string        // "": none
	changed    chan struct{} // one slot: the board may show a newer timeline than the file
	handedOver atomic.Bool   // to another process, which writes the file now
	writer     sync.WaitGroup
}

// readTimelineFile returns the timeline that a file holds; none if there is no file.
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

// startWriter writes the newest timeline that board shows, whenever it is told of one.
func (m *timelineFile) startWriter(board *topology.Board, log *slog.Logger) {
	if m.path == "" {
		return
	}
	m.writer.Go(func() { // until close
		for range m.changed {
			if m.handedOver.Load() {
				continue
			}
			v := board.View()
			if err := m.write(lagwatch.Timeline{System: v.System, Number: v.History.Timeline}); err != nil {
				log.Warn("the newest timeline is not remembered", "error", err)
			}
		}
	})
}

// notifyChanged says that there is a newer timeline. It does not wait.
func (m *timelineFile) notifyChanged() {
	select {
	case m.changed <- struct{}{}:
	default:
	}
}

// close returns when all is written. Nobody may call note any more.
func (m *timelineFile) close() {
	close(m.changed)
	m.writer.Wait()
}

// write puts a timeline in the place of the one in the file, whole or not at all.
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
