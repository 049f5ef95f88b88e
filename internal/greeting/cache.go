package greeting

import (
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/lsnproxy/lsnproxy/internal/bounded"
	"github.com/lsnproxy/lsnproxy/internal/login"
)

// Cache combines a login.Account with the data that sessions cache for that role and
// database. When the role or database changes in the catalog, the login.Account is replaced and the
// cached data is dropped with it.
type Cache struct {
	*login.Account
	Closed ClosedPIDs

	mu              sync.Mutex
	greetings       bounded.Cache[string, *Server]         // server login responses, keyed by user and startup parameters; guarded by mu
	checkedSettings bounded.Cache[string, checkedSettings] // results of validating startup settings, keyed by those settings; guarded by mu
}

// CacheOf returns the cache that all clients of the given account share, and creates it on
// first use.
func CacheOf(a *login.Account) *Cache {
	return a.GetOrCreateCallerData(func() any { return &Cache{Account: a} }).(*Cache)
}

// maxServerGreetings limits an account's server greetings, each of which has a cache of its own. Only
// startup parameters that SET cannot apply need another greeting.
const maxServerGreetings = 32

// checkedSettings is the cached result of validating a client's startup settings on a server. It
// expires, because the value of a setting may name a database object that can change.
type checkedSettings struct {
	values    map[string]string
	checkedAt time.Time
}

func (a *Cache) loadCheckedSettings(key string, maxAge time.Duration) (canonical map[string]string, ok bool) {
	a.mu.Lock()
	defer a.mu.Unlock()
	checked := a.checkedSettings.Get(key)
	return checked.values, time.Since(checked.checkedAt) < maxAge
}

func (a *Cache) storeCheckedSettings(key string, canonical map[string]string) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.checkedSettings.Put(key, checkedSettings{canonical, time.Now()}, bounded.EntrySize(key))
}

// settingsKey encodes a set of settings as a string, for use as a map key.
func settingsKey(settings map[string]string) string {
	var b strings.Builder
	for _, name := range slices.Sorted(maps.Keys(settings)) {
		b.WriteString(name + "=" + settings[name] + "\x00")
	}
	return b.String()
}
