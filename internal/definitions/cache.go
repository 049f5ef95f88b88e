package definitions

import (
	"bytes"
	"crypto/sha256"
	"encoding/binary"
	"slices"
	"sync"

	"github.com/lsnproxy/lsnproxy/route"
)

// Most loads return the same rows as an earlier load: nothing has changed since the last refresh,
// or many tenants have identical databases. Such catalogs are built once and share their memory.

// catalogCache holds the most recently used catalogs, newest first. A catalog depends only on the
// query result that it was built from, so the whole process shares one cache.
var catalogCache struct {
	sync.Mutex
	all []cachedCatalog
}

const (
	maxCachedCatalogs     = 8
	maxCachedCatalogBytes = 32 << 20 // counts the text of the rows that the catalogs were built from
)

type cachedCatalog struct {
	digest  digest
	catalog *route.Catalog
	bytes   int
}

// buildCatalog builds a catalog from the rows of the catalog queries. It reuses a cached catalog if
// one was built from rows with the same hash, which is the second argument.
func buildCatalog(rows [][]string, rowsDigest digest) (c *route.Catalog, err error) {
	if c = findCachedCatalog(rowsDigest); c == nil {
		if c, err = route.NewCatalog(rows); err != nil {
			return nil, err
		}
	}
	cacheCatalog(cachedCatalog{rowsDigest, c, sizeOfRows(rows)})
	return c.Clone(), nil // a clone, because sessions detect a new load by comparing pointers
}

func findCachedCatalog(rowsDigest digest) *route.Catalog {
	catalogCache.Lock()
	defer catalogCache.Unlock()
	for _, b := range catalogCache.all {
		if b.digest == rowsDigest {
			return b.catalog
		}
	}
	return nil
}

func cacheCatalog(newest cachedCatalog) {
	if newest.bytes > maxCachedCatalogBytes {
		return
	}
	catalogCache.Lock()
	defer catalogCache.Unlock()
	others := slices.DeleteFunc(catalogCache.all, func(b cachedCatalog) bool { return b.digest == newest.digest })
	all, size := slices.Insert(others, 0, newest), 0
	for i, b := range all {
		if size += b.bytes; i == maxCachedCatalogs || size > maxCachedCatalogBytes {
			all = slices.Delete(all, i, len(all))
			break
		}
	}
	catalogCache.all = all
}

// digest is a hash of a set of rows that does not depend on their order.
type digest [sha256.Size]byte

func hashRows(rows [][]string) digest {
	hashes := make([]digest, len(rows))
	var b []byte
	for i, row := range rows {
		b = binary.AppendUvarint(b[:0], uint64(len(row)))
		for _, value := range row {
			b = append(binary.AppendUvarint(b, uint64(len(value))), value...)
		}
		hashes[i] = sha256.Sum256(b)
	}
	slices.SortFunc(hashes, func(a, b digest) int { return bytes.Compare(a[:], b[:]) })
	all := sha256.New()
	for i := range hashes {
		all.Write(hashes[i][:])
	}
	return digest(all.Sum(nil))
}
