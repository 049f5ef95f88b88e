package pgcluster

import (
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"time"
)

// Another program, such as lsnproxy's agent, may stop and start a node's server.

// HostCommand is like Command, but the program runs on the node's Host, if it has one. That needs
// nsenter(1).
func (n *Node) HostCommand(program string, args ...string) *exec.Cmd {
	cmd := n.Command(program, args...)
	if n.host == nil {
		return cmd
	}
	enter := []string{"--net=" + procFDPath(n.host.namespace)}
	if c := cmd.SysProcAttr.Credential; c != nil { // only root can enter a namespace
		enter = append(enter, fmt.Sprint("--setuid=", c.Uid), fmt.Sprint("--setgid=", c.Gid))
	}
	onHost := exec.Command("nsenter", append(append(enter, "--", program), args...)...)
	onHost.Dir, onHost.Env, onHost.SysProcAttr = cmd.Dir, cmd.Env, cmd.SysProcAttr
	onHost.SysProcAttr.Credential = nil
	return onHost
}

// currentServer returns the node's latest postmaster, or nil. If another program has started one,
// the node takes it over. The caller must hold n.mu.
func (n *Node) currentServer() *server {
	if !n.server.hasEnded() {
		return n.server
	}
	file, _ := os.ReadFile(filepath.Join(n.DataDir(), "postmaster.pid")) // missing if the server is stopped
	lines := strings.Split(string(file), "\n")
	pid, _ := strconv.Atoi(lines[0]) // negative in single-user mode
	if pid <= 0 || !isServerProcess(pid, n.DataDir()) {
		return n.server
	}
	process, err := os.FindProcess(pid)
	if err != nil {
		return n.server
	}
	s := &server{process: process, done: make(chan struct{})}
	s.shmSegment.Store(-1)
	var key, segment int64
	if _, err := fmt.Sscan(lines[min(6, len(lines)-1)], &key, &segment); err == nil {
		s.shmSegment.Store(segment)
	}
	// The goroutine ends when the server exits. It must poll, because the server is not a child.
	go func() {
		for isServerProcess(pid, n.DataDir()) {
			time.Sleep(10 * time.Millisecond)
		}
		close(s.done)
	}()
	n.server = s
	return s
}

// restoreLeader removes the standby.signal that an agent kept in the leader's data directory, so that
// a restarted cluster has a leader even without agents. That file holds the leader's timeline.
func (c *Cluster) restoreLeader() error {
	var newest uint32
	var leader string
	for _, n := range c.nodes {
		path := filepath.Join(n.DataDir(), "standby.signal")
		text, err := os.ReadFile(path)
		if err != nil {
			return nil // this node starts as a leader
		}
		var guard struct{ Timeline uint32 }
		if json.Unmarshal(text, &guard) == nil && guard.Timeline > newest {
			newest, leader = guard.Timeline, path
		}
	}
	if leader == "" {
		return nil
	}
	return os.Remove(leader)
}
