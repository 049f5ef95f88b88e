package greeting

import (
	"slices"
	"sync"
	"time"
)

// Applications tell connections apart by process ID, so a client that reconnects should get a new
// ID. Only a new server connection has a new process ID, and a pool exists to avoid opening one. As
// a compromise, a new client is not given the process ID of any of the last few clients that
// disconnected. Short-lived clients then rotate over maxClosedHomes+1 connections.
const (
	maxClosedHomes = 8
	closedHomeAge  = 5 * time.Second // how long new logins avoid the server process ID of a client that has disconnected
)

// ClosedPIDs holds the process IDs of the most recently disconnected clients of one role and
// database. It is safe for concurrent use. Adding to a nil pointer does nothing.
type ClosedPIDs struct {
	mu    sync.Mutex
	homes []closedPID // newest first; guarded by mu
}

type closedPID struct {
	pid uint32
	at  time.Time
}

// Add records that a client has disconnected.
func (c *ClosedPIDs) Add(pid uint32, now time.Time) {
	if c == nil {
		return
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	others := slices.DeleteFunc(c.homes, func(h closedPID) bool { return h.pid == pid })
	c.homes = slices.Insert(others[:min(len(others), maxClosedHomes-1)], 0, closedPID{pid, now})
}

// Recent returns the process IDs of recently disconnected clients, newest first. New clients
// should not be given these IDs.
func (c *ClosedPIDs) Recent(now time.Time) (pids []uint32) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, h := range c.homes {
		if now.Sub(h.at) < closedHomeAge {
			pids = append(pids, h.pid)
		}
	}
	return pids
}
