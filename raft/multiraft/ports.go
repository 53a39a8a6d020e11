package multiraft

import (
	"context"
	"io"

	"flotilla/raft/wire"
)

// Transport carries messages to other nodes. The engine calls it; implementations are safe for
// concurrent use and Send never blocks.
type Transport interface {
	// Send queues one turn's messages for one peer on one lane. It reads msgs before it returns and
	// keeps nothing of the slice. Errors are *wire.Error: CodeUnreachable without a connection,
	// CodeOverloaded when the lane is full; then none of msgs is sent, and the engine tells
	// the cores.
	Send(to wire.NodeID, lane wire.Lane, msgs []wire.Message) error
	// Forward carries one request to the peer's HandleForward and returns its reply. Errors are
	// *wire.Error; CodeUnknownOutcome once the request may have left, CodeUnreachable before.
	Forward(ctx context.Context, to wire.NodeID, request []byte) ([]byte, error)
}

// LogStore is the durable log of all groups of a node. Commit is called by one goroutine; the
// readers by any number of others at the same time. What Commit was given is visible to readers
// when it returns nil.
type LogStore interface {
	// Commit makes a batch durable, atomically and in one disk commit. A group may have several
	// updates in it. wire.ErrNoSpace means that nothing was attempted, and the engine retries the
	// updates. After any other error the outcome is unknown, and the store must return
	// wire.ErrFenced from then on. The store may keep the slices of entries and members.
	Commit(batch []wire.LogUpdate) error
	// State returns what the store holds of group g, and whether it holds it.
	State(g wire.GroupID) (wire.GroupState, bool)
	// Bounds, Term and Entries read group g's log as raft.LogReader says.
	Bounds(g wire.GroupID) (first, last wire.Index)
	Term(g wire.GroupID, i wire.Index) (wire.Term, error)
	Entries(g wire.GroupID, dst []wire.Entry, lo, hi wire.Index, maxBytes int) ([]wire.Entry, error)
}

// Command is one command of a group's log as the state machine sees it. Data is immutable.
type Command struct {
	// Index and Term are those of the entry that carried the command.
	Index wire.Index
	Term  wire.Term
	// Data is what was proposed.
	Data []byte
}

// StateMachine is what a group replicates. The engine calls it from one goroutine at a time, so it
// needs no lock. Apply must be deterministic: no clock, no randomness, no outside I/O. An error
// from Apply other than wire.ErrNoSpace quarantines the replica. So does a panic or a
// runtime.Goexit in any method except a query. If the machine is an io.Closer, RemoveGroup closes
// it; stopping the engine does not.
type StateMachine interface {
	// Apply applies commands in log order and returns one result for each, or nil. It gets each
	// command once; after a restart it continues after GroupConfig.Applied. The batch is valid only
	// during the call, but the commands' Data may be kept. Callers get copies of the results.
	// wire.ErrNoSpace means that nothing of the batch was attempted, and the engine retries it.
	Apply(batch []Command) (results [][]byte, err error)
	// Query answers a read-only request from the current state. An error or a panic fails only this
	// request. The request is a copy, and the caller gets a copy of the answer.
	Query(request []byte) ([]byte, error)
}

// ConcurrentQuerier is a state machine that answers reads while it applies commands.
type ConcurrentQuerier interface {
	StateMachine
	// QueryConcurrent is called instead of Query, by several goroutines at once and beside every
	// method except Restore and Close. It must see all of each Apply that has returned. Of an Apply
	// in progress it may see only whole commands, in order. That also holds if Apply fails or
	// panics midway. The engine discards answers once it knows of the failure, but a deferred
	// Unlock in Apply lets a query in before that. So publish a command's changes only when they
	// are complete. The answer must not change after the call. A Stepper calls Query.
	QueryConcurrent(request []byte) ([]byte, error)
}

// Snapshotter is a state machine that can save and restore its state. With any other machine, the
// group's log is never compacted.
type Snapshotter interface {
	StateMachine
	// Freeze returns a view of the current state that later calls of Apply do not change. It must
	// be cheap, because the group applies nothing meanwhile. If the machine keeps its state on
	// disk, all of it must be durable when Freeze returns.
	Freeze() (Frozen, error)
	// Restore replaces the machine's state with the one read from state, which includes all entries
	// up to at. It must read until io.EOF: after any other read error, the bytes read so far cannot
	// be trusted. If it fails, it must leave the machine unchanged. An error of its own other than
	// wire.ErrNoSpace quarantines the replica, and so does nil before the end of state.
	Restore(at wire.Index, state io.Reader) error
}

// Frozen is a state that does not change. Its methods are called from one goroutine, but not the
// machine's.
type Frozen interface {
	// WriteTo writes the state. Equal states must give equal bytes on all replicas, so that one
	// node can resume another's transfer.
	io.WriterTo
	// Close releases the state. It is called once, whether or not WriteTo was.
	io.Closer
}

// SnapshotStore keeps the newest two snapshots of each group of a node. A snapshot is visible only
// when it is complete and durable. The store is safe for concurrent use.
type SnapshotStore interface {
	// Newest returns the newest snapshot of group g and how many bytes its state has; it does not
	// wait for the disk.
	Newest(g wire.GroupID) (s wire.Snapshot, bytes int64, ok bool)
	// Save makes a snapshot of what write writes and returns nil when it is durable, or when there
	// is one as new already.
	Save(g wire.GroupID, s wire.Snapshot, write func(io.Writer) error) error
	// Load passes the state of g's snapshot at i to read, which reads until io.EOF. It returns
	// read's error, or snapshotstream.ErrCorrupt if the snapshot is damaged. Newest does not return
	// a damaged snapshot again.
	Load(g wire.GroupID, i wire.Index, read func(io.Reader) error) error
	// Drop removes all snapshots of group g. Reads in progress can finish.
	Drop(g wire.GroupID) error
}

// Courier carries snapshots to other nodes.
type Courier interface {
	// Send starts to transfer a snapshot of m.Group to m.To and returns immediately. It sends the
	// snapshot at m.Index, or resumes another stored one with an index of minIndex or more if the
	// receiver has a part of that. The receiving courier passes m to Engine.OfferSnapshot before it
	// accepts data, and calls Engine.InstallSnapshot when it has all.
	//
	// moved is called now and then as the transfer progresses. done is called once, at the latest
	// soon after ctx ends; nil means that the receiver holds the snapshot durably. Both may be
	// called from any goroutine, and from within Send.
	Send(ctx context.Context, m wire.Message, minIndex wire.Index, moved func(), done func(error))
}

// GroupConfig makes a group known to the engine.
type GroupConfig struct {
	ID wire.GroupID
	// Machine is owned by the engine from AddGroup on.
	Machine StateMachine
	// Fault, when not nil, is why the program has no working machine for the group; Machine may be
	// nil then. The replica is added out of service, and its log and snapshots stay as they are.
	Fault error
	// Applied is the index the machine's state already includes: 0 for one that lives in memory.
	Applied wire.Index
	// Restored is the last record that Config.NoteRestore has stored for the group, if any.
	Restored RestoreNote
	// Since is raft.Config.Since: 0 for a member from the group's beginning.
	Since wire.Index
	// Campaign has the replica stand for election immediately, unless the group has a leader. Set
	// it on one replica of a group.
	Campaign bool
	// Vet, if not nil, checks a command before this node proposes it, forwarded commands included.
	// An error refuses the command with CodeBadRequest. Once in the log, a command that the machine
	// cannot read would take the group down on every node.
	Vet func(command []byte) error
	// QuickVet promises that Vet never blocks. With Config.NoGoexit, a small forwarded command then
	// needs no goroutine.
	QuickVet bool
	// Stamped has the group's commands pass Config.Stamp.
	Stamped bool
	// Referable says that snapshots may refer to the machine's file instead of copying it, as those
	// of keyspaces do. The caller must then fetch a peer's snapshot after ErrNoState.
	Referable bool
	// MaxCommand bounds one command, in bytes. Default MaxCommandBytes, LargestCommand at most.
	MaxCommand int

	// salt is added to the replica's seed. After RestartGroup, it keeps answers to the reads of the
	// earlier replica from confirming new ones.
	salt uint64
	// pace and commit are set by RestartGroup: Restart.Pace, and a way to write the log of a
	// started engine.
	pace   func(bytes int) error
	commit func(wire.LogUpdate) error
}
