package peeraddr

import (
	"maps"
	"slices"
	"strings"
	"sync"
)

// maxAliases bounds Aliases, because clients choose the hosts that they dial.
const maxAliases = 1024

// Aliases are first labels of hosts that clients have dialled, and that group 0 has confirmed to be
// no keyspace's, such as that of a load balancer. Those clients can connect again while group 0 is
// out of reach. The zero value is ready, and safe for concurrent use.
type Aliases struct {
	mu     sync.RWMutex
	set    map[string]bool
	newest string
}

// Has reports whether name was added.
func (a *Aliases) Has(name string) bool {
	a.mu.RLock()
	defer a.mu.RUnlock()
	return a.set[name]
}

// Add records a name. At the limit it replaces the newest, so a client that dials many hosts does
// not push out those of others.
func (a *Aliases) Add(name string) {
	a.mu.Lock()
	defer a.mu.Unlock()
	switch {
	case a.set[name]:
		return
	case a.set == nil:
		a.set = map[string]bool{}
	case len(a.set) >= maxAliases:
		delete(a.set, a.newest)
	}
	a.newest = strings.Clone(name)
	a.set[a.newest] = true
}

func (a *Aliases) sorted() []string {
	a.mu.RLock()
	defer a.mu.RUnlock()
	return slices.Sorted(maps.Keys(a.set))
}
