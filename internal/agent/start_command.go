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
	if err := cmd.Start(); err != nil {
		return fmt.Errorf("agent.start_command: %w", err)
	}
	ended := make(chan error, 1)
	go func() { ended <- cmd.Wait() }()
	for {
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
			if server := readServerState(a.Data); server.ready || server.pid == cmd.Process.Pid {
				return nil
			}
		}
	}
}

// startOutputLimit is how many bytes of the command's output an error shows.
const startOutputLimit = 300
