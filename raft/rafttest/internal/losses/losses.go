// Package losses lets package script order what a rafttest.Cluster has no exported method for: the
// loss of a disk or of a majority, and what follows. The exported names of rafttest are a promise
// to users, and these steps are not.
package losses

import "flotilla/raft/wire"

// Steps are the steps of one cluster. A step that a real host would not take now changes nothing,
// and returns an error that says why.
type Steps interface {
	// Wipe stops node id and destroys its disk. The node stays down until Rebuild.
	Wipe(id wire.NodeID) error
	// Rebuild starts the wiped node id on an empty disk. The group must have added it again.
	Rebuild(id wire.NodeID) error
	// GiveUp stops node id for ever. The other nodes refuse its messages from now on.
	GiveUp(id wire.NodeID) error
	// Rescue has node id campaign with all survivors as its quorum.
	Rescue(id wire.NodeID) error
	// Relay returns a rafttest.Transfer of the newest snapshot of node from, which need not lead.
	Relay(from, to wire.NodeID) (transfer any, err error)
}

// Of returns the steps of cluster, which is a *rafttest.Cluster. Package rafttest sets it.
var Of func(cluster any) Steps
