package proxy

import (
	"bytes"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"
	"time"

	"github.com/lsnproxy/lsnproxy/admin"
	"github.com/lsnproxy/lsnproxy/lagwatch"
	"github.com/lsnproxy/lsnproxy/topology"
)

// timelineFile stores the newest known timeline in the file that monitor.memory names. Without the
// file, a restarted proxy that reaches only a former leader cannot tell that this server was
// replaced.
//
// A single proxy that promotes also keeps a standaloneRecord in the second line. Older releases
// read only the first line, and drop the second when they write the file.
type timelineFile struct {
	path       string        // empty if no file is configured
	changed    chan struct{} // capacity 1; signals that the proxy may know a newer timeline than the file
	handedOver atomic.Bool   // set once the new process of a take-over writes the file
	writer     sync.WaitGroup
	outdated   atomic.Pointer[error] // why the last write failed, or nil; status reads it while a write hangs

	mu struct {
		sync.Mutex
		timeline lagwatch.Timeline
		record   []byte
	}
}

// read loads the file and returns its timeline, or the zero Timeline if there is no such file.
func (m *timelineFile) read() (t lagwatch.Timeline, err error) {
	text, err := os.ReadFile(m.path)
	if m.path == "" || errors.Is(err, fs.ErrNotExist) {
		return t, nil
	}
	if err == nil {
		_, err = fmt.Sscanf(string(text), "system %d timeline %d\n", &t.System, &t.Number)
	}
	if err != nil {
		return t, fmt.Errorf("monitor.memory: %s: %w", m.path, err)
	}
	_, record, _ := bytes.Cut(text, []byte("\n"))
	m.mu.Lock()
	defer m.mu.Unlock()
	m.mu.timeline, m.mu.record = t, bytes.TrimSpace(record)
	return t, nil
}

// savedRecord returns the second line of the file.
func (m *timelineFile) savedRecord() []byte {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.mu.record
}

// startWriter starts a goroutine that writes the newest known timeline to the file whenever a
// change is signaled, and repeats a write that has failed.
func (m *timelineFile) startWriter(board *topology.Board, log *slog.Logger) {
	if m.path == "" {
		return
	}
	// this goroutine runs until the timelineFile is closed
	m.writer.Go(func() {
		retry := time.NewTicker(time.Second)
		defer retry.Stop()
		for {
			select {
			case <-retry.C:
				m.repeatFailedWrite()
				continue
			case _, open := <-m.changed:
				if !open {
					return
				}
			}
			if m.handedOver.Load() {
				continue
			}
			v := board.View()
			if err := m.writeTimeline(lagwatch.Timeline{System: v.System, Number: v.TimelineNumber(v.History.Timeline)}); err != nil {
				log.Warn("could not write the timeline to the monitor.memory file", "error", err)
			}
		}
	})
}

func (m *timelineFile) repeatFailedWrite() {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.outdated.Load() != nil && !m.handedOver.Load() {
		_ = m.replaceFile() // concerns reports it
	}
}

// concerns returns a warning while the file is out of date.
func (m *timelineFile) concerns() []admin.Concern {
	err := m.outdated.Load()
	if err == nil {
		return nil
	}
	return []admin.Concern{{
		Why:    fmt.Sprintf("%s is out of date, so this proxy may use a former leader after a restart: %v", m.path, *err),
		Remedy: "make the file writable or free space on its disk; the proxy tries again every second",
	}}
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

// writeTimeline replaces the timeline in the file.
func (m *timelineFile) writeTimeline(t lagwatch.Timeline) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.mu.timeline = t
	return m.replaceFile()
}

// writeRecord replaces the second line of the file with the result of current. It calls that
// function under the lock, so that an older record never overwrites a newer one.
func (m *timelineFile) writeRecord(current func() []byte) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	record := current()
	if m.path == "" || m.handedOver.Load() || bytes.Equal(record, m.mu.record) && m.outdated.Load() == nil {
		return nil
	}
	m.mu.record = record
	return m.replaceFile()
}

// replaceFile atomically and durably replaces the file. The caller holds m.mu.
func (m *timelineFile) replaceFile() (err error) {
	defer func() {
		if err != nil {
			m.outdated.Store(&err)
		} else {
			m.outdated.Store(nil)
		}
	}()
	text := fmt.Sprintf("system %d timeline %d\n", m.mu.timeline.System, m.mu.timeline.Number)
	if len(m.mu.record) > 0 {
		text += string(m.mu.record) + "\n"
	}
	if err := os.MkdirAll(filepath.Dir(m.path), 0o700); err != nil {
		return err
	}
	dir, err := os.Open(filepath.Dir(m.path))
	if err != nil {
		return err
	}
	defer dir.Close()
	f, err := os.CreateTemp(dir.Name(), filepath.Base(m.path)+".*")
	if err != nil {
		return err
	}
	_, err = f.WriteString(text)
	if err = errors.Join(err, f.Sync(), f.Close()); err == nil {
		err = os.Rename(f.Name(), m.path)
	}
	if err != nil {
		_ = os.Remove(f.Name())
		return err
	}
	return dir.Sync()
}
