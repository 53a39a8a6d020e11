package keyspaces

import (
	"flotilla/internal/status/headroom"
)

// userLimit returns the limit on users and roles for the keyspace that has most of them among the
// replicas here.
func (n *Node) userLimit() headroom.Limit {
	fullest, most := "", int64(0)
	if n.hasHost.Load() {
		for _, k := range n.host.View().Keyspaces() {
			if m := n.store.Lookup(k.Group); m != nil && m.AuthBytes() > most {
				fullest, most = k.Name, m.AuthBytes()
			}
		}
	}
	return headroom.OfUsers(fullest, most)
}
