package agent

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"
	"time"

	rejoiner "github.com/lsnproxy/lsnproxy/internal/rejoin"
)

// runStartCommand runs agent.start_command, and waits until it ends or the server accepts connections. The
// command may be the server itself, so it can outlive this call and the agent.
func (a *agent) runStartCommand(ctx context.Context) error {
	cmd := exec.Command(a.StartCommand[0], a.StartCommand[1:]...)
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	// The server may inherit the output, and a closed pipe would kill its archive_command.
	var output io.Reader = new(bytes.Buffer)
	if log, err := os.OpenFile(filepath.Join(a.Data, rejoiner.ServerLogFile), os.O_RDWR|os.O_APPEND|os.O_CREATE, rejoiner.FileMode(a.Data)); err == nil {
		defer log.Close()
		end, _ := log.Seek(0, io.SeekEnd) // at worst, an error shows older output
		cmd.Stdout, cmd.Stderr, output = log, log, io.NewSectionReader(log, end, startOutputLimit)
	}
	started, ended := make(chan error), make(chan error, 1)
	go func() {
		rejoiner.DropServicePriority()
		started <- cmd.Start()
		ended <- cmd.Wait()
	}()
	if err := <-started; err != nil {
		return fmt.Errorf("agent.start_command: %w", err)
	}
	for began := time.Now(); ; {
		select {
		case err := <-ended:
			if err != nil {
				text, _ := io.ReadAll(output) // the exit status is reported without it
				return fmt.Errorf("agent.start_command: %w: %s", err, bytes.TrimSpace(text))
			}
			return nil
		case <-ctx.Done():
			if readServerState(a.Data).pid == 0 {
				_ = cmd.Process.Kill() // it may have ended meanwhile
			}
			return context.Cause(ctx)
		case <-time.After(50 * time.Millisecond):
			if server := readServerState(a.Data); server.ready || server.pid != 0 && time.Since(began) > startWaitLimit {
				return nil
			}
		}
	}
}

// startWaitLimit is how long a server that accepts no connections holds up other repairs.
const startWaitLimit = time.Minute

// startOutputLimit is how many bytes of the command's output an error shows.
const startOutputLimit = 300
