package hooks

import (
	"flotilla/quictransport/pki"
	"flotilla/raft/wire"
)

// JoinRefusal says that a member has not admitted a node, whose Open goes on asking.
type JoinRefusal struct {
	Node          wire.NodeID
	Cluster, Addr string
	// TLS has the node's credentials.
	TLS *pki.Source
	Err error
}
