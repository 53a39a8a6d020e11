package flotilla

import (
	"errors"

	"flotilla/epoch"
	"flotilla/internal/host/bootstrap"
	"flotilla/internal/host/replica/repair"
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
	// and members. If the replica is out of service, Err gives the reason.
	GroupStatus = multiraft.GroupStatus
	// Error describes a failed request. If its code is CodeNotLeader, Leader is the node to ask.
	// Ambiguous reports whether the request may have been applied. Retryable reports whether it may
	// succeed later or at another node.
	Error = wire.Error
	// Code classifies an Error. Every code but CodeUnknownOutcome means that the request was not
	// applied.
	Code = wire.Code
)

// Command is a proposed command, as Apply gets it. It must not be modified.
//
//	struct {
//		Index Index  // of the log entry; several commands can share one
//		Term  Term   // of the log entry
//		Data  []byte // what was proposed
//	}
type Command = multiraft.Command

// Frozen is the state of a Snapshotter, a state machine that supports snapshots, at one moment.
// Later commands do not change it. Its methods are called by one goroutine, concurrently with the
// methods of the machine.
//
//	interface {
//		// WriteTo writes the state and returns the number of bytes. Equal states must give equal
//		// bytes on all replicas.
//		WriteTo(w io.Writer) (int64, error)
//		// Close releases the state. It is called once, whether or not WriteTo was.
//		Close() error
//	}
type Frozen = multiraft.Frozen

// Result is the outcome of a command that was applied.
//
//	struct {
//		Index Index  // of the log entry
//		Term  Term   // of the log entry
//		Value []byte // what Apply returned for the command
//	}
type Result = multiraft.Result

// The codes of an Error; see wire.Code for what each says about the request.
const (
	CodeInternal       = wire.CodeInternal
	CodeNotLeader      = wire.CodeNotLeader
	CodeNoLeader       = wire.CodeNoLeader
	CodeOverloaded     = wire.CodeOverloaded
	CodeUnknownGroup   = wire.CodeUnknownGroup
	CodeQuarantined    = wire.CodeQuarantined
	CodeStopped        = wire.CodeStopped
	CodeStaleEpoch     = wire.CodeStaleEpoch
	CodeUnknownOutcome = wire.CodeUnknownOutcome
	CodeTooLarge       = wire.CodeTooLarge
	CodeUnreachable    = wire.CodeUnreachable
	CodeNotApplied     = wire.CodeNotApplied
	CodeStorage        = wire.CodeStorage
	CodeBadRequest     = wire.CodeBadRequest
	CodeTimeout        = wire.CodeTimeout
	CodeConflict       = wire.CodeConflict
	CodeUnsafe         = wire.CodeUnsafe
)

// CodeOf returns the Code of the *Error that err is or wraps, or 0 if there is none.
func CodeOf(err error) Code { return wire.CodeOf(err) }

var (
	// ErrNotBorn says that the node is not bootstrapped: the data directory is empty and the Config
	// has none of InitialCluster, Bootstrap and Join.
	ErrNotBorn = bootstrap.ErrNotBorn
	// ErrRemoved says that this node was removed from its cluster and must not come back.
	ErrRemoved = bootstrap.ErrRemoved
	// ErrSuperseded says that the cluster has registered another data directory for this node, and
	// so does not rely on the data in this one. Call Open again: the node then sets its files
	// aside in Dir/aside, and rejoins the cluster. It happens after damage to the node's log, or to
	// a directory that is an older copy. A node that starts with an empty directory normally
	// rejoins by itself.
	ErrSuperseded = errors.New("the cluster knows this node by another data directory: open this one again to join with it")
	// ErrNoSpace may be returned, wrapped or not, by an Apply or Restore that changed nothing
	// because the disk is too full. The call is repeated later.
	ErrNoSpace = wire.ErrNoSpace
	// ErrDamaged may be returned, wrapped or not, by an Apply that finds its stored state corrupt.
	// The replica goes out of service. If the other voters have a majority, the machine is closed
	// and a new replica gets its state from them. If the error also wraps ErrReopen, the node first
	// tries to rebuild the state from its own snapshot and log.
	ErrDamaged = repair.ErrDamaged
)

type (
	// ConfigError is one error in a Config, found without reading the data directory.
	ConfigError = bootstrap.ConfigError
	// ContradictionError says that a Config and the data directory disagree. Nothing was changed.
	ContradictionError = bootstrap.ContradictionError
	// UnsafeError says that starting from this data directory could break a guarantee of Raft, for
	// example by letting the node vote twice in one term.
	UnsafeError = bootstrap.UnsafeError
)
