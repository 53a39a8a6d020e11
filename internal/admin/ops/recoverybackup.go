package ops

import (
	"context"

	"flotilla/raft/wire"
)

// CompareBackup says what the backup has of groups that have lost their quorum. It changes nothing, and works while group 0 has no
// leader. An error means that the backup cannot be read.
type CompareBackup func(context.Context, []Remains) (BackupComparison, error)

// Remains is what the survivors have of a group without a quorum.
type Remains struct {
	Group    wire.GroupID
	Keyspace string
	// Source has the furthest replica, which the other fields describe. It is NoNode if no replica is left.
	Source        wire.NodeID
	LastTerm      wire.Term
	Last, Applied wire.Index
}

// BackupComparison is the result of CompareBackup.
type BackupComparison struct {
	Copies map[wire.GroupID]BackupCopy
	// OnlyInBackup are the keyspaces that the catalog has lost.
	OnlyInBackup []GroupRecovery
}

// BackupCopy is what the backup has of a group.
type BackupCopy struct {
	// Ahead says that it has more than the Remains.
	Ahead bool       `json:"ahead"`
	Index wire.Index `json:"up_to"`
	// Revision is the highest that the backup knows the keyspace to have had.
	Revision int64 `json:"revision,omitzero"`
}
