package definitions

import (
	"context"
	"time"
)

// Limits on the loads that run at the same time, over all databases. Each load has a connection.
const (
	maxCatalogLoads = 3
	maxMapLoads     = 2
	slowLoad        = time.Second // a database is slow if its last load took this long
)

// loadLimiter admits loads in the order of their arrival. Only one load of a slow database runs at a
// time, so that any number of them leaves room for the others.
type loadLimiter struct{ all, slow chan struct{} }

func newLoadLimiter(size int) loadLimiter {
	return loadLimiter{all: make(chan struct{}, size), slow: make(chan struct{}, 1)}
}

// acquire waits until a load may start, or until ctx ends. last is the duration of the database's
// previous load. Unless it fails, the caller must call release when the load has ended.
func (l loadLimiter) acquire(ctx context.Context, last time.Duration) (release func(), err error) {
	needed := []chan struct{}{l.all}
	if last >= slowLoad {
		needed = []chan struct{}{l.slow, l.all}
	}
	held := 0
	release = func() {
		for _, slots := range needed[:held] {
			<-slots
		}
	}
	for _, slots := range needed {
		select {
		case slots <- struct{}{}:
			held++
		case <-ctx.Done():
			release()
			return nil, ctx.Err()
		}
	}
	return release, nil
}
