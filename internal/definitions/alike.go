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

// recent are the catalogs that were last asked for, the newest first. They depend on their rows
// alone, so all Keepers may have them.
var recent struct {
	sync.Mutex
	all []built
}

const maxRecent = 8

type built struct {
	from    digest
	catalog *route.Catalog
}

// catalogOf is route.NewCatalog for rows whose digest is from.
func catalogOf(rows [][]string, from digest) (c *route.Catalog, err error) {
	if c = recall(from); c == nil {
		if c, err = route.NewCatalog(rows); err != nil {
			return nil, err
		}
	}
	remember(built{from, c})
	return c.Clone(), nil // sessions tell one load from another by the pointer
}

func recall(from digest) *route.Catalog {
	recent.Lock()
	defer recent.Unlock()
	for _, b := range recent.all {
		if b.from == from {
			return b.catalog
		}
	}
	return nil
}

func remember(newest built) {
	recent.Lock()
	defer recent.Unlock()
	others := slices.DeleteFunc(recent.all, func(b built) bool { return b.from == newest.from })
	recent.all = slices.Insert(others[:min(len(others), maxRecent-1)], 0, newest)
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
