package definitions

import (
	"crypto/sha256"
	"encoding/binary"
	"slices"
	"strings"
	"sync"

	"github.com/lsnproxy/lsnproxy/route"
)

// Most loads tell what an earlier one has told: nothing has changed in half a minute, or each
// tenant has a database like the others'. Such catalogs are worked out once and share their memory.

// catalogCache are the catalogs that were last asked for, the newest first. They depend on their rows
// alone, so all Keepers may have them.
var catalogCache struct {
	sync.Mutex
	all []cachedCatalog
}

const maxCachedCatalogs = 8

type cachedCatalog struct {
	digest  digest
	catalog *route.Catalog
}

// buildCatalog is route.NewCatalog for rows whose digest is from.
func buildCatalog(rows [][]string, from digest) (c *route.Catalog, err error) {
	if c = findCachedCatalog(from); c == nil {
		if c, err = route.NewCatalog(rows); err != nil {
			return nil, err
		}
	}
	cacheCatalog(cachedCatalog{from, c})
	return c.Clone(), nil // sessions tell one load from another by the pointer
}

func findCachedCatalog(from digest) *route.Catalog {
	catalogCache.Lock()
	defer catalogCache.Unlock()
	for _, b := range catalogCache.all {
		if b.digest == from {
			return b.catalog
		}
	}
	return nil
}

func cacheCatalog(newest cachedCatalog) {
	catalogCache.Lock()
	defer catalogCache.Unlock()
	others := slices.DeleteFunc(catalogCache.all, func(b cachedCatalog) bool { return b.digest == newest.digest })
	catalogCache.all = slices.Insert(others[:min(len(others), maxCachedCatalogs-1)], 0, newest)
}

// digest stands for rows, in whatever order a server has given them.
type digest [sha256.Size]byte

func digestOf(rows [][]string) digest {
	coded := make([]string, len(rows))
	var b []byte
	for i, row := range rows {
		b = binary.AppendUvarint(b[:0], uint64(len(row)))
		for _, value := range row {
			b = append(binary.AppendUvarint(b, uint64(len(value))), value...)
		}
		coded[i] = string(b)
	}
	slices.Sort(coded)
	return sha256.Sum256([]byte(strings.Join(coded, "")))
}
