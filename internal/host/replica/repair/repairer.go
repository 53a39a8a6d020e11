package repair

import (
	"context"
	"io"
	"log/slog"
	"time"

	"flotilla/catalog"
	"flotilla/internal/admin/repairapi"
	"flotilla/internal/util/guard"
	"flotilla/quictransport/peerrpc"
	"flotilla/raft/multiraft"
	"flotilla/raft/wire"
	"flotilla/snapshotstream"
)

// Replicas is the part of multiraft.Engine that reports on this node's replicas, and takes them
// into and out of service. Follow returns a feed of the groups whose status has changed. Quarantine
// takes a replica out of service. DiskErr returns an error while the disk is hanging or full.
type Replicas interface {
	GroupStatus(wire.GroupID) (multiraft.GroupStatus, bool)
	Follow() *multiraft.Feed
	RestartGroup(context.Context, wire.GroupID, multiraft.Restart) error
	Quarantine(id wire.GroupID, cause error) bool
	DiskErr() error
}

// Snapshots is the part of multiraft.Engine that makes snapshots, and installs those that a peer
// sends. MakeSnapshot writes a snapshot file. MakeSnapshotReaching may instead return an older
// snapshot, or one that only refers to a keyspace's own file. SnapshotProgress changes while their
// work advances.
type Snapshots interface {
	MakeSnapshot(context.Context, wire.GroupID) (wire.Snapshot, error)
	MakeSnapshotReaching(context.Context, wire.GroupID, wire.Index) (wire.Snapshot, error)
	SnapshotProgress(wire.GroupID) uint64
	OfferSnapshot(context.Context, wire.Message) error
	InstallSnapshot(context.Context, wire.GroupID, wire.Snapshot) error
}

// SnapshotReader is the part of snapshotstream.Shelf, the snapshot store, that reads the snapshots
// on this node. Newest returns a group's newest snapshot file. Referred returns a newer snapshot
// that only refers to the keyspace's file, if there is one.
type SnapshotReader interface {
	Newest(wire.GroupID) (file wire.Snapshot, size int64, found bool)
	Referred(wire.GroupID) (wire.Snapshot, snapshotstream.Source)
	Load(id wire.GroupID, at wire.Index, read func(io.Reader) error) error
}

// Catalog is the state of group 0 as this node has applied it. Its methods do not block.
type Catalog interface {
	View() *catalog.View
	// Entry returns the catalog's record of a group. The record has no members if the group is
	// unknown.
	Entry(wire.GroupID) *catalog.Group
	IsKeyspace(wire.GroupID) bool
	// IsReferable reports whether the snapshots of the group's replica on this node can be
	// references. That is so for a keyspace, and for an embedder's machine with StateSize.
	IsReferable(wire.GroupID) bool
}

// Peers sends calls to the other nodes, and receives theirs. It must cancel the context that it
// passes to a handler when this node closes.
type Peers interface {
	peerrpc.Server
	peerrpc.Caller
	Connected(wire.NodeID) bool
	// AppliedAt asks peer for the applied index of its replica. It fails if that replica is out of
	// service.
	AppliedAt(ctx context.Context, peer wire.NodeID, id wire.GroupID) (wire.Index, error)
	// LeadsAt returns nil if peer answers that it leads the group.
	LeadsAt(ctx context.Context, peer wire.NodeID, id wire.GroupID) error
}

// Node has the remaining services that a Repairer needs from its node. Only GroupConfig may block.
type Node interface {
	// GroupConfig returns the configuration with which a replica is restarted. It has a new state
	// machine, which the embedding program's constructor makes.
	GroupConfig(wire.GroupID) multiraft.GroupConfig
	// Differs reports whether this node's replica is still in service although a comparison has
	// found that its state differs from another replica's.
	Differs(wire.GroupID) bool
	// Reverted returns an error if the data directory has been replaced by an older copy of itself.
	Reverted() error
	// WakeSteward makes the steward look at the replicas. It is called after one was restarted or
	// given up.
	WakeSteward()
}

// Config configures a Repairer. All fields are required unless they say otherwise. The interfaces
// and functions are called concurrently.
type Config struct {
	// Guard recovers from panics in the repair work. It may be nil.
	Guard                      *guard.Guard
	Self                       wire.NodeID
	Heartbeat, ElectionTimeout time.Duration
	// Rate limits the reading of snapshots, in bytes per second, while Busy returns true. At other
	// times a higher rate is allowed; see throttle.NewAdaptive.
	Rate int64
	Busy func() bool
	Log  *slog.Logger

	Replicas       Replicas
	Snapshots      Snapshots
	SnapshotReader SnapshotReader
	Catalog        Catalog
	Peers          Peers
	Node           Node
	// Files repairs the files of keyspaces. It is nil on a node without keyspaces.
	Files repairapi.FileRepairer

	// LogBounds returns the first and last index of a group's log. It is logstore.Store.Bounds.
	LogBounds func(wire.GroupID) (first, last wire.Index)
	// Staged returns the header of a snapshot that is being received, and how many of its bytes
	// have arrived. It is snapshotstream.Store.Staged.
	Staged func(wire.GroupID) (part snapshotstream.Header, bytes uint64, found bool)
	// Send transfers the snapshot that m announces to a peer, in the background. The peer may
	// choose an older one, whose index is at least minIndex. Send calls moved while the transfer
	// advances, and done when it has ended. It is courier.Courier.Send.
	Send func(ctx context.Context, m wire.Message, minIndex wire.Index, moved func(), done func(error))
}

// Repairer brings the damaged replicas of one node back into service, and helps its peers to repair
// theirs. Its methods are safe for concurrent use.
//
// Run does the first. For the second, New registers three calls that peers can make:
//   - chunkService returns a chunk of a keyspace's files, with which the peer patches its own.
//   - stateService sends a snapshot to a peer whose replica has lost its state.
//   - copyService makes sure that this node has a verified snapshot with the whole state, called a
//     copy, before it becomes a group's only voter.
type Repairer struct {
	cfg Config
	// ctx is the context for the checks that copyService starts (see lastvoter.go). They go on
	// after their caller has stopped waiting.
	ctx            context.Context
	stateTransfers stateTransfers
	copies         copyChecks
	// chunkRequests is a semaphore that limits the calls of chunkService in progress.
	chunkRequests chan struct{}
}

// New returns a Repairer that answers peers until ctx ends. It restarts no replica until Run
// is called.
func New(ctx context.Context, cfg Config) *Repairer {
	r := &Repairer{cfg: cfg, ctx: ctx, chunkRequests: make(chan struct{}, maxChunkRequests)}
	chunkService.Serve(cfg.Peers, r.serveChunk)
	stateService.Serve(cfg.Peers, r.handleStateRequest)
	copyService.Serve(cfg.Peers, r.serveCopy)
	return r
}

// Close waits for the work that peers have started here. The context that was passed to New must
// have ended.
func (r *Repairer) Close() { r.copies.close() }
