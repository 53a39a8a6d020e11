package peeraddr

import (
	"maps"
	"slices"
	"strings"
	"sync"
)

// maxAliases bounds Aliases, because clients choose the hosts that they dial.
const maxAliases = 1024

// Aliases is a set of host name labels that are known not to name a keyspace.
//
// A client can choose its keyspace by the first label of the host name that it dials. Once group 0
// has confirmed that a label is no keyspace's name, as for a load balancer, the label is added
// here. Its clients can then connect again while group 0 is out of reach. The zero value is ready
// to use, and safe for concurrent use.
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

// Add records a name. At the limit it replaces the newest name, so a client that dials many hosts
// does not push out the names of other clients.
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

// Sorted returns all names.
func (a *Aliases) Sorted() []string {
	a.mu.RLock()
	defer a.mu.RUnlock()
	return slices.Sorted(maps.Keys(a.set))
}
