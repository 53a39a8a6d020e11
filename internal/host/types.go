package host

import (
	"flotilla/epoch"
	"flotilla/raft/multiraft"
	"flotilla/raft/wire"
)

// These aliases match those of package flotilla, which documents them.
type (
	NodeID      = wire.NodeID
	GroupID     = wire.GroupID
	Index       = wire.Index
	Term        = wire.Term
	Epoch       = epoch.Epoch
	Shard       = wire.Shard
	Error       = wire.Error
	GroupStatus = multiraft.GroupStatus
	Command     = multiraft.Command
	Frozen      = multiraft.Frozen
	Result      = multiraft.Result
)
