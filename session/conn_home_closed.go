package session

import (
	"slices"
	"sync"
	"time"
)

// Applications tell connections apart by process id, so a client that reconnects should get a new
// one. A real process id is only new on a new server connection, which a pool exists to avoid. As
// a compromise, a login avoids the homes of the last few clients that left. Short-lived clients
// then rotate over maxClosedHomes+1 connections.
const (
	maxClosedHomes = 8
	closedHomeAge  = 5 * time.Second // after that, a home is not avoided
)

// closedHomes are the process ids of an account's clients that left last. A nil one keeps none.
type closedHomes struct {
	mu    sync.Mutex
	homes []closedHome // the newest first
}

type closedHome struct {
	pid uint32
	at  time.Time
}

func (c *closedHomes) add(pid uint32, now time.Time) {
	if c == nil {
		return
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	others := slices.DeleteFunc(c.homes, func(h closedHome) bool { return h.pid == pid })
	c.homes = slices.Insert(others[:min(len(others), maxClosedHomes-1)], 0, closedHome{pid, now})
}

// recentPIDs returns the process ids to avoid, the newest first.
func (c *closedHomes) recentPIDs(now time.Time) (pids []uint32) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, h := range c.homes {
		if now.Sub(h.at) < closedHomeAge {
			pids = append(pids, h.pid)
		}
	}
	return pids
}
