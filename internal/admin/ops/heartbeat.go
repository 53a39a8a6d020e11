package ops

import (
	"flotilla/raft/wire"
)

// ShowHeartbeat has a node read the heartbeat in the backup. The zero location means the cluster's
// own. It needs no leader of group 0.
var ShowHeartbeat = NewCommand[BackupLocation, Heartbeat](Op{
	Name:   "backup heartbeat",
	Action: "read the heartbeat in the backup",
	Rights: Admins,
	Retry:  Read,
	Audit:  Quiet,
	Traits: LongTimeout,
})

// Heartbeat is the result of ShowHeartbeat. It has no Beat if the cluster has no backup, or if the
// node has found that nobody sends the heartbeat any more.
type Heartbeat struct {
	// Beat identifies the latest beat, which Node has sent as the leader of group 0.
	Beat string `max:"text"`
	Node wire.NodeID
	// IsOwn says that the sender has told the survivors of that beat.
	IsOwn bool
	// IsExcluded says that the node has seen another cluster beat there, and so stays out.
	IsExcluded bool
	// Error says why the backup cannot be read.
	Error string `cut:"text"`
}
