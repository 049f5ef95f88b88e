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

// memory keeps the newest timeline that was seen in a file: an old leader that has come
// back looks like any other to a proxy that has started anew and reaches nothing else.
type memory struct {
	file    string        // "": none
	newer   chan struct{} // one slot: the board may show a newer timeline than the file
	left    atomic.Bool   // to another process, which writes the file now
	writing sync.WaitGroup
}

// recall returns the timeline that a file holds; none if there is no file.
func recall(file string) (t lagwatch.Timeline, err error) {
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

// keep writes the newest timeline that board shows, whenever it is told of one.
func (m *memory) keep(board *topology.Board, log *slog.Logger) {
	if m.file == "" {
		return
	}
	m.writing.Go(func() { // until close
		for range m.newer {
			if m.left.Load() {
				continue
			}
			v := board.View()
			if err := m.write(lagwatch.Timeline{System: v.System, Number: v.History.Timeline}); err != nil {
				log.Warn("the newest timeline is not remembered", "error", err)
			}
		}
	})
}

// note says that there is a newer timeline. It does not wait.
func (m *memory) note() {
	select {
	case m.newer <- struct{}{}:
	default:
	}
}

// close returns when all is written. Nobody may call note any more.
func (m *memory) close() {
	close(m.newer)
	m.writing.Wait()
}

// write puts a timeline in the place of the one in the file, whole or not at all.
func (m *memory) write(t lagwatch.Timeline) error {
	f, err := os.CreateTemp(filepath.Dir(m.file), filepath.Base(m.file)+".*")
	if err != nil {
		return err
	}
	_, err = fmt.Fprintf(f, "system %d timeline %d\n", t.System, t.Number)
	if err = errors.Join(err, f.Sync(), f.Close()); err == nil {
		err = os.Rename(f.Name(), m.file)
	}
	if err != nil {
		_ = os.Remove(f.Name())
	}
	return err
}
