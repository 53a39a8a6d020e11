package flotilla

import (
	"flotilla/catalog"
	"flotilla/internal/host/bootstrap"
	"flotilla/internal/host/datadir"
	"flotilla/internal/host/machines"
	"flotilla/internal/host/replica/repair"
	"flotilla/internal/host/restore"
	"flotilla/internal/host/starts"
	"flotilla/internal/host/steward"
	"flotilla/raft/multiraft"
	"flotilla/raft/wire"
)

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
	ErrSuperseded = datadir.ErrSuperseded
	// ErrNoSpace may be returned, wrapped or not, by an Apply or Restore that changed nothing
	// because the disk is too full. The call is repeated later.
	ErrNoSpace = wire.ErrNoSpace
	// ErrDamaged may be returned, wrapped or not, by an Apply that finds its stored state corrupt.
	// The replica goes out of service. If the other voters have a majority, the machine is closed
	// and a new replica gets its state from them. If the error also wraps ErrReopen, the node first
	// tries to rebuild the state from its own snapshot and log. See also DiskMachine.
	ErrDamaged = repair.ErrDamaged
)

type (
	// ConfigError is one error in a Config, found without reading the data directory.
	ConfigError = catalog.ConfigError
	// ContradictionError says that a Config and the data directory disagree. Nothing was changed.
	ContradictionError = catalog.ContradictionError
	// UnsafeError says that starting from this data directory could break a guarantee of Raft, for
	// example by letting the node vote twice in one term.
	UnsafeError = catalog.UnsafeError
)

// ErrCompacted says that the log no longer has the entries that were asked for, because a snapshot
// has taken their place. Group.Changes also returns it for a cursor from a history that was lost.
var ErrCompacted = wire.ErrCompacted

// ErrReopen asks the node to restart a replica from its local data. A machine's constructor, Apply,
// Freeze or Restore may return an error that wraps it, or it may be passed to Host.ReportDamage.
//
// The replica goes out of service, and the running node starts it again: it calls the constructor,
// and brings the new machine up to date from the local snapshot and log. The earlier machine is not
// called again and not closed. So a Durable machine whose state is damaged should set that state
// aside, and report an applied index of 0. A DiskMachine is released first, and leaves that to the
// node by wrapping ErrDamaged too.
//
// Only if the snapshot and log do not suffice is the replica rebuilt from its peers. A keyspace's
// replica repairs its file with their help, or fetches a snapshot from one of them. A machine with
// StateSize gets such a snapshot too.
//
// The node also tries again automatically if a replica cannot start for lack of disk space, file
// descriptors or memory, or because of an I/O error. If a read of the log fails later, a machine
// without a Close method is replaced as after ErrReopen, and one with Close as after ErrDamaged.
var ErrReopen = multiraft.ErrReopen

// ErrForeignState means that a Durable machine, which keeps its state in files of its own, has
// state that this node did not write. The node leaves that state untouched: it does not call the
// machine again, not even to close it, and the group is out of service on this node. When a cluster
// is bootstrapped, Open returns the error if the machine is a StateReporter or the node is the only
// one. Any other machine is checked again if the node turns out to have lost its data directory.
// To bring existing state into a cluster, use Admin.FoundGroup.
var ErrForeignState = machines.ErrForeignState

// ErrSharedMachine says that a constructor has returned the same Durable machine for two groups,
// and that the machine's applied index does not fit the second group's log. The second group is
// then out of service on this node. It is not repaired, because that would erase the state of
// both groups.
var ErrSharedMachine = machines.ErrSharedMachine

// ErrMachineVersion says that Config.MachineVersion is below that of the cluster. Open returns it,
// or Host.Err if the node learns it only later. The node's data is kept. A node that joins is
// refused with CodeConflict instead. Package salvage returns it too.
var ErrMachineVersion = datadir.ErrMachineVersion

// ErrReverted means that the data directory is an older copy of itself or a clone: it lacks votes
// or entries that other nodes have seen it store. It comes with an *UnsafeError if the node cannot
// rejoin automatically.
var ErrReverted = starts.ErrReverted

// ErrUnfinished says that a Restore was interrupted, and has to be run again before a node can
// start from its directory.
var ErrUnfinished = restore.ErrUnfinished

var (
	// ErrNoKeyspace means that no keyspace has the given name. It is wrapped in an *Error with
	// CodeUnknownGroup.
	ErrNoKeyspace = steward.ErrNoKeyspace
	// ErrKeyspaceExists means that the name is taken, by a keyspace or by an import that is under
	// way. It is wrapped in an *Error with CodeConflict.
	ErrKeyspaceExists = steward.ErrKeyspaceExists
	// ErrNameReserved means that a name is free, but that a new tenant gets it only after
	// Admin.ReuseKeyspaceName. It is wrapped in an *Error with CodeUnsafe.
	ErrNameReserved = steward.ErrNameReserved
	// ErrBadFile means that the file of an import is damaged, or is no snapshot of etcd. It is
	// wrapped in an *Error with CodeBadRequest.
	ErrBadFile = steward.ErrBadFile
)
