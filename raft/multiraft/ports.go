package multiraft

import (
	"context"
	"io"
	"sync/atomic"

	"flotilla/raft/wire"
)

// This file declares what a program must supply to the engine, which runs the Raft groups of one
// node: a Transport, a LogStore, a SnapshotStore and a Courier for the node, and a StateMachine for
// each group. The comments use these words:
//   - A core is the Raft algorithm of one replica. The engine's workers step the cores in a loop,
//     and a turn is one pass through that loop.
//   - A lane is one of several queues to a peer. Appends have their own, so that votes and
//     heartbeats do not wait behind them.
//   - A quarantined replica has been taken out of service, while the other groups go on.

// Transport carries messages to other nodes. Implementations must be safe for concurrent use, and
// Send must never block.
//
// A Transport may also have the method OtherMembers(wire.GroupID) []wire.NodeID, which returns, in
// a slice of its own, the other nodes that have a replica. A node then needs none to propose.
type Transport interface {
	// Send queues one turn's messages for one peer on one lane. It must not use msgs after it
	// returns. An error is a *wire.Error, with CodeUnreachable if there is no connection, or
	// CodeOverloaded if the lane is full. After an error none of msgs is sent, and the engine
	// reports that to the cores.
	Send(to wire.NodeID, lane wire.Lane, msgs []wire.Message) error
	// Forward delivers one request to Engine.HandleForward on the peer, and returns the reply. An
	// error is a *wire.Error. Its code is CodeUnknownOutcome if the request may have been sent, and
	// CodeUnreachable if it was not.
	Forward(ctx context.Context, to wire.NodeID, request []byte) ([]byte, error)
}

// LogStore is the durable log of all groups of a node. One goroutine calls Commit, while any number
// of others call the methods that read. Once Commit has returned nil, those methods must see its
// updates.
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
	// QueryConcurrent is called instead of Query. Several goroutines may call it at the same time,
	// and concurrently with every method except Restore and Close. The answer must not change after
	// the call.
	//
	// A query must see all changes of each Apply that has returned. Of an Apply in progress it may
	// see only whole commands, in order. That also holds if Apply fails or panics midway. The
	// engine discards answers once it knows of the failure, but a deferred Unlock in Apply lets a
	// query in before that. So publish a command's changes only when they are complete.
	//
	// An engine that a simulator drives with a Stepper calls Query instead.
	QueryConcurrent(request []byte) ([]byte, error)
}

// Snapshotter is a state machine that can save and restore its state. With any other machine, the
// group's log is never compacted. It is an alias, and so the same type as flotilla.Snapshotter.
type Snapshotter = interface {
	StateMachine
	// Freeze returns a view of the current state that later calls of Apply do not change. It must
	// be cheap, because the group applies nothing meanwhile. If the machine keeps its state on
	// disk, all of it must be durable when Freeze returns.
	Freeze() (Frozen, error)
	// Restore replaces the machine's state with the one read from state, which includes all entries
	// up to the index at. It must read until io.EOF: after any other read error, the bytes read so
	// far cannot be trusted. If it fails, it must leave the machine unchanged.
	//
	// The replica is quarantined if Restore returns nil without having read to the end. It is also
	// quarantined by an error that does not come from reading state, except wire.ErrNoSpace.
	Restore(at wire.Index, state io.Reader) error
}

// Frozen is a view of a machine's state that does not change. Its methods are called from one
// goroutine, which is not the one that calls the machine.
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
	// Save stores the snapshot s of group g, whose content the function write produces. It returns
	// nil once the snapshot is durable, or if the store already has one that is at least as new.
	Save(g wire.GroupID, s wire.Snapshot, write func(io.Writer) error) error
	// Load passes the state of g's snapshot at index i to read, which reads until io.EOF. It
	// returns read's error, or snapshotstream.ErrCorrupt if the snapshot is damaged. Newest does
	// not return a damaged snapshot again.
	Load(g wire.GroupID, i wire.Index, read func(io.Reader) error) error
	// Drop removes all snapshots of group g. Reads in progress can finish.
	Drop(g wire.GroupID) error
}

// Courier carries snapshots to other nodes.
type Courier interface {
	// Send starts to transfer a snapshot of m.Group to m.To and returns immediately. It normally
	// sends the snapshot at m.Index. If the receiver already has a part of another stored snapshot,
	// with an index of minIndex or more, it resumes that transfer instead. The receiving courier
	// passes m to Engine.OfferSnapshot before it accepts data, and calls Engine.InstallSnapshot
	// when it has the whole snapshot.
	//
	// moved is called now and then as the transfer progresses. done is called once, at the latest
	// soon after ctx ends; nil means that the receiver holds the snapshot durably. Both may be
	// called from any goroutine, and from within Send.
	Send(ctx context.Context, m wire.Message, minIndex wire.Index, moved func(), done func(error))
}

// GroupConfig describes a group to Engine.AddGroup.
type GroupConfig struct {
	ID wire.GroupID
	// Machine is owned by the engine from AddGroup on.
	Machine StateMachine
	// Fault, when not nil, is why the program has no working machine for the group; Machine may be
	// nil then. The replica is added out of service, and its log and snapshots stay as they are.
	Fault error
	// Applied is the index the machine's state already includes: 0 for one that lives in memory.
	Applied wire.Index
	// Restored is the record of the machine's last Restore, as Config.NoteRestore has stored it. It
	// is zero if there is none.
	Restored RestoreNote
	// Since is the log index of the change that made this node a member, or 0 if it has been one
	// from the group's beginning. See raft.Config.Since.
	Since wire.Index
	// Campaign has the replica stand for election immediately, unless the group has a leader. Set
	// it on one replica of a group.
	Campaign bool
	// Vet, if not nil, checks a command before this node proposes it, forwarded commands included.
	// An error refuses the command with CodeBadRequest. Once in the log, a command that the machine
	// cannot read would take the group down on every node.
	Vet func(command []byte) error
	// QuickVet promises that Vet never blocks. If Config.NoGoexit is set too, the engine handles a
	// small forwarded command without starting a goroutine for it.
	QuickVet bool
	// Stamped says that each command of the group is passed to Config.Stamp, which may append a few
	// bytes to it, just before it is proposed.
	Stamped bool
	// Referable says that snapshots may refer to the machine's file instead of copying it, as those
	// of keyspaces do. Such a replica can fail with ErrNoState, which means that no local state is
	// left to apply its log to. The program must then fetch a snapshot from a peer.
	//
	// A machine on disk that has the method StateSize() int64 needs nothing else for that. It is
	// copied when a snapshot is to be read.
	Referable bool
	// MaxCommand is the size limit of one command, in bytes. It defaults to MaxCommandBytes, and
	// may be at most LargestCommand.
	MaxCommand int

	// progress is the counter of a machine that is a Progressor. askForProgress sets it.
	progress *atomic.Uint64
	// salt is added to the seed of the replica's random numbers. RestartGroup changes it, so that a
	// late answer to a read of the earlier replica cannot confirm a read of the new one.
	salt uint64
	// pace and commit are set only by RestartGroup. pace is Restart.Pace, which slows down the
	// reading of a snapshot. commit writes an update to the log while the engine is running.
	pace   func(bytes int) error
	commit func(wire.LogUpdate) error
}
