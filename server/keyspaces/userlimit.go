package keyspaces

import (
	"flotilla/server/internal/headroom"
)

// userLimit returns how near the keyspaces are to the limit on the size of their users and roles.
// It describes the fullest keyspace among the local replicas.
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
