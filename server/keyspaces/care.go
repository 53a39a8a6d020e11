package keyspaces

import (
	"sync"

	"flotilla"
	"flotilla/raft/wire"
)

var _ flotilla.KeyspaceFiles = (*Node)(nil)

// Identify implements flotilla.KeyspaceFiles. It also has Start begin the removal of the files that were set aside.
func (n *Node) Identify(cluster wire.ClusterID) {
	n.store.Identify(cluster)
	started := n.started
	n.started = sync.OnceFunc(func() {
		started()
		n.every(leftoversEvery, n.dropLeftovers)
	})
}

// Scrub implements flotilla.KeyspaceFiles.
func (n *Node) Scrub(wait func(bytes int) error) (bytes int64, damaged int, err error) {
	return n.store.Scrub(wait)
}
