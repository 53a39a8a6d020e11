package flotilla

import (
	"flotilla/epoch"
	"flotilla/raft/multiraft"
	"flotilla/raft/wire"
)

// These aliases let a program that embeds flotilla import only this package.
type (
	NodeID  = wire.NodeID  // identifies a node within its cluster, from 1
	GroupID = wire.GroupID // identifies a Raft group; 0 is the metadata group
	Index   = wire.Index   // a position in a group's log, from 1
	Term    = wire.Term    // a Raft term
	// counts the leaderships of group 0; messages from an outdated epoch are refused
	Epoch = epoch.Epoch
	Shard = wire.Shard // one of the 1024 slots of the key space

	// GroupStatus describes one replica, with its Role, Leader, Term, Commit and Applied indexes,
	// and members. If the replica is out of service, Err gives the reason. Its slices are shared,
	// and must not be modified.
	GroupStatus = multiraft.GroupStatus
	// Error describes a failed request. If its code is CodeNotLeader, Leader is the node to ask.
	// Ambiguous reports whether the request may have been applied. Retryable reports whether it may
	// succeed later or at another node.
	Error = wire.Error
	// Code classifies an Error. Every code but CodeUnknownOutcome means that the request was not
	// applied.
	Code = wire.Code
)

// Result is the outcome of a command that was applied.
//
//	struct {
//		Index Index  // of the log entry
//		Term  Term   // of the log entry
//		Value []byte // what Apply returned for the command
//	}
type Result = multiraft.Result

// Condition says whether a replica can serve and lead. Package raft/multiraft names its values. It
// has three methods, each of which demands more than the one before:
//   - HasState reports whether the replica may answer a client that accepts an old state. That is
//     not so while it is out of service, or is still replaying its log after a start.
//   - Serves reports whether it also keeps applying what its group commits.
//   - CanLead reports whether it is also fit to be the leader.
type Condition = multiraft.Condition
