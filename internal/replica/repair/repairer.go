package repair

import (
	"context"
	"io"
	"log/slog"
	"time"

	"flotilla/catalog"
	"flotilla/internal/cluster/peerrpc"
	"flotilla/internal/replica/guard"
	"flotilla/internal/replica/repairapi"
	"flotilla/raft/multiraft"
	"flotilla/raft/wire"
	"flotilla/snapshotstream"
)

// Replicas is the part of multiraft.Engine that shows replicas, and takes them into and out of
// service.
type Replicas interface {
	GroupStatus(wire.GroupID) (multiraft.GroupStatus, bool)
	Follow() *multiraft.Feed
	RestartGroup(context.Context, wire.GroupID, multiraft.Restart) error
	Quarantine(id wire.GroupID, cause error) bool
	DiskErr() error
}

// Snapshots is the part of multiraft.Engine that makes snapshots, and takes those that a
// leader sends.
type Snapshots interface {
	MakeSnapshot(context.Context, wire.GroupID) (wire.Snapshot, error)
	MakeAnySnapshot(context.Context, wire.GroupID) (wire.Snapshot, error)
	OfferSnapshot(context.Context, wire.Message) error
	InstallSnapshot(context.Context, wire.GroupID, wire.Snapshot) error
}

// SnapshotReader is the part of snapshotstream.Shelf, the snapshot store, that reads the snapshots
// on this node.
type SnapshotReader interface {
	Newest(wire.GroupID) (file wire.Snapshot, size int64, found bool)
	Referred(wire.GroupID) (wire.Snapshot, snapshotstream.Source)
	Load(id wire.GroupID, at wire.Index, read func(io.Reader) error) error
}

// Catalog is the state of group 0 as this node has applied it. Its methods do not block.
type Catalog interface {
	View() *catalog.View
	// Entry returns a group's entry, which has no members if the group is unknown.
	Entry(wire.GroupID) *catalog.Group
	IsKeyspace(wire.GroupID) bool
}

// Peers reaches the other nodes. The context of a handler must end when this node closes.
type Peers interface {
	peerrpc.Server
	peerrpc.Caller
	Connected(wire.NodeID) bool
	// AppliedAt asks peer how far its replica has applied. It fails if that replica is out of
	// service.
	AppliedAt(ctx context.Context, peer wire.NodeID, id wire.GroupID) (wire.Index, error)
	// LeadsAt returns nil if peer answers that it leads the group.
	LeadsAt(ctx context.Context, peer wire.NodeID, id wire.GroupID) error
}

// Node is the rest of this node. Only GroupConfig may block.
type Node interface {
	// GroupConfig returns the configuration of a replica with a new machine. It calls the program's
	// constructor.
	GroupConfig(wire.GroupID) multiraft.GroupConfig
	// Differs reports whether the replica here still serves although it was found to differ from
	// another.
	Differs(wire.GroupID) bool
	// Reverted returns an error if the data directory went back in time.
	Reverted() error
	// WakeSteward is called after a replica was restarted or given up.
	WakeSteward()
}

// Config configures a Repairer. All fields are required unless they say otherwise. The interfaces
// and functions are called concurrently.
type Config struct {
	// Guard handles panics. It may be nil.
	Guard                      *guard.Guard
	Self                       wire.NodeID
	Heartbeat, ElectionTimeout time.Duration
	// Rate, in bytes per second, and Busy pace the reading of snapshots; see throttle.NewAdaptive.
	Rate int64
	Busy func() bool
	Log  *slog.Logger

	Replicas       Replicas
	Snapshots      Snapshots
	SnapshotReader SnapshotReader
	Catalog        Catalog
	Peers          Peers
	Node           Node
	// Files is nil on a node without keyspaces.
	Files repairapi.FileRepairer

	// LogBounds returns the first and last index of a group's log. It is logstore.Store.Bounds.
	LogBounds func(wire.GroupID) (first, last wire.Index)
	// Staged is snapshotstream.Store.Staged: how much of a snapshot has arrived.
	Staged func(wire.GroupID) (part snapshotstream.Header, bytes uint64, found bool)
	// Send transfers a snapshot to a peer. It is courier.Courier.Send.
	Send func(ctx context.Context, m wire.Message, minIndex wire.Index, moved func(), done func(error))
}

// Repairer repairs the replicas of one node, and helps its peers to repair theirs. Its methods are
// safe for concurrent use.
type Repairer struct {
	cfg Config
	// ctx bounds the checks of snapshot copies (see lastvoter.go), which go on after their caller
	// has stopped waiting.
	ctx            context.Context
	stateTransfers stateTransfers
	copies         copyChecks
	// chunkRequests has an element for each request of a peer that is being answered.
	chunkRequests chan struct{}
}

// New returns a Repairer that answers peers until ctx ends. It restarts no replica before Run.
func New(ctx context.Context, cfg Config) *Repairer {
	r := &Repairer{cfg: cfg, ctx: ctx, chunkRequests: make(chan struct{}, maxChunkRequests)}
	chunkService.Serve(cfg.Peers, r.serveChunk)
	stateService.Serve(cfg.Peers, r.handleStateRequest)
	copyService.Serve(cfg.Peers, r.serveCopy)
	return r
}

// Close waits for the work that peers have started here. The context of New must have ended.
func (r *Repairer) Close() { r.copies.close() }
