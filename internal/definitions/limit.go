package definitions

import (
	"context"
	"errors"
	"time"
)

// Limits on the loads that run at the same time, over all databases. Each load has a connection.
const (
	maxCatalogLoads = 3
	maxMapLoads     = 2
	slowLoad        = time.Second // a database is slow if its last load took this long
	largeLoad       = 16 << 20    // or fetched more bytes than this, whose analysis may take several times that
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

// errNotQuick ends a load that must wait for its turn among those of the slow databases.
var errNotQuick = errors.New("the catalog is too large for a quick load")

// loadSize counts what one load fetches. The analysis cannot be interrupted, so a load that turns out to
// be large, such as a database's first, must give up its turn before that.
type loadSize struct {
	admittedAsSlow bool
	bytes          int
}

// counting returns a queryFunc that counts the results of query, and may return errNotQuick.
func (l *loadSize) counting(query queryFunc) queryFunc {
	return func(sql string) ([][]string, error) {
		rows, err := query(sql)
		if l.bytes += sizeOfRows(rows); err == nil && l.bytes > largeLoad && !l.admittedAsSlow {
			return nil, errNotQuick
		}
		return rows, err
	}
}

// duration returns the time to record for the load, which makes the database slow if the load was large.
func (l *loadSize) duration(measured time.Duration) time.Duration {
	if l.bytes > largeLoad {
		return max(measured, slowLoad)
	}
	return measured
}

func sizeOfRows(rows [][]string) (bytes int) {
	for _, row := range rows {
		for _, value := range row {
			bytes += len(value)
		}
	}
	return bytes
}
