package flotilla

import (
	"context"
	"errors"
	"io"
	"log/slog"

	"flotilla/catalog"
	"flotilla/catalog/restore"
	"flotilla/catalog/steward"
	"flotilla/internal/abspath"
	"flotilla/raft/wire"
	"flotilla/snapshotstream"
	"flotilla/snapshotstream/courier"
)

// openSnapshots opens the snapshot store, which finishes or removes what the previous process left half done.
func (h *Host) openSnapshots(context.Context) (err error) {
	h.snapshots, err = snapshotstream.Open(snapshotstream.Config{Dir: h.cfg.Dir, ChunkSize: uint32(h.cfg.SnapshotChunk), Admit: h.admitSnapshot})
	if err != nil {
		return err
	}
	for _, s := range h.snapshots.Recovered() {
		level := slog.LevelInfo
		if s.Err != nil {
			level = slog.LevelWarn
		}
		h.log.Log(context.Background(), level, "snapshots: "+s.String())
	}
	h.shelf = snapshotstream.NewShelf(h.snapshots, snapshotstream.ShelfConfig{
		Rate: h.cfg.SnapshotRate, Busy: func() bool { return h.engine.Busy() },
		Epoch: func() snapshotstream.Epoch { return h.fence.Applied() },
	})
	return nil
}

// openCourier makes the courier, which sends and receives snapshots. It is idle until the transport starts.
func (h *Host) openCourier(context.Context) error {
	h.courier = courier.New(courier.Config{
		Store: h.snapshots, Fence: h.fence, Rate: h.cfg.SnapshotRate, Busy: func() bool { return h.engine.Busy() },
		Open:  func(ctx context.Context, to NodeID) (courier.Stream, error) { return h.transport.OpenSnapshot(ctx, to) },
		Offer: func(ctx context.Context, m wire.Message) error { return h.engine.OfferSnapshot(ctx, m) },
		Install: func(ctx context.Context, g GroupID, s wire.Snapshot) error {
			return h.engine.InstallSnapshot(ctx, g, s)
		},
		Events: h.courierEvent, Hurry: h.hurries,
	})
	return nil
}

// Transfer is a snapshot on its way to or from a peer.
type Transfer = courier.Transfer

// Transfers returns the snapshots that are on their way from here and to here now.
func (h *Host) Transfers() []Transfer { return h.courier.Transfers() }

// Export writes a snapshot of the group to w. It includes everything acknowledged before the call. Call it on the group's leader;
// the machine must be a Snapshotter. It holds one chunk in memory at a time. A snapshotstream.Decoder reads the output
// (docs/format.md), and package snapshotstream/archive combines the snapshots of all groups in one file.
//
// Errors are *Error or come from w; discard the output then. With CodeNotLeader, Error.Leader is the node to ask next.
func (g *Group) Export(ctx context.Context, w io.Writer) (snapshotstream.Header, error) {
	if !g.local() {
		return snapshotstream.Header{}, &Error{Code: CodeNotLeader, Group: g.id, Leader: g.likelyLeader(), Detail: "no replica lives on this node, which can only guess the leader"}
	}
	// Once the barrier is applied here, so is everything acknowledged before the call.
	if _, err := g.host.engine.Barrier(ctx, g.id); err != nil {
		return snapshotstream.Header{}, err
	}
	s, err := g.host.engine.MakeSnapshot(ctx, g.id)
	if err != nil {
		return snapshotstream.Header{}, err
	}
	h, err := g.host.shelf.Export(ctx, g.id, s.Index, w)
	if errors.Is(err, snapshotstream.ErrCorrupt) || errors.Is(err, snapshotstream.ErrNotHeld) {
		err = &Error{Code: wire.CodeStorage, Group: g.id, Cause: err, Detail: "its snapshot cannot be read here"}
	}
	return h, err
}

// likelyLeader returns a connected voter of the group, the preferred leader if possible, or NoNode. A voter that does not lead can
// name the leader.
func (g *Group) likelyLeader() NodeID {
	placed, _ := g.host.catalog.View().FindGroup(g.id)
	connected, likely := g.host.connected(), wire.NoNode
	for _, id := range placed.Members.Voters {
		if _, up := connected[id]; up && (likely == wire.NoNode || id == placed.Leader) {
			likely = id
		}
	}
	return likely
}

// Knows implements steward.Importer, as do the methods below: what Admin.ImportGroup needs of this node.
func (l loop) Knows(kind string) error {
	_, err := l.cfg.kind(kind)
	if l.cfg.isKeyspace(kind) {
		return errors.New("a keyspace needs a name: create or import it as a keyspace")
	}
	return err
}

func (l loop) Stage(ctx context.Context, r io.Reader) (steward.Staged, error) {
	return l.shelf.Stage(ctx, r, wire.Membership{Voters: []NodeID{l.identity.NodeID}})
}

func (l loop) Make(ctx context.Context, i *catalog.Import, state steward.Staged) error {
	c, err := l.fresh(&catalog.Group{ID: i.ID, Kind: i.Kind})
	if err != nil {
		return err
	}
	if c.Fault != nil {
		return &Error{Code: CodeBadRequest, Group: i.ID, Cause: c.Fault, Detail: "its state machine could not be made"}
	}
	if _, can := c.Machine.(Snapshotter); !can {
		return &Error{Code: CodeBadRequest, Group: i.ID, Detail: "its state machine takes no state over: implement Snapshotter to import"}
	}
	s, err := state.Adopt(i.ID)
	if err == nil {
		err = l.engine.LayGroup(ctx, i.ID, s)
	}
	if err == nil {
		err = l.engine.CreateGroup(ctx, c, s.Membership)
	}
	if made, _ := l.engine.GroupStatus(i.ID); err == nil && made.Err != nil {
		err = &Error{Code: CodeBadRequest, Group: i.ID, Cause: made.Err, Detail: "its state machine does not take this state over"}
	}
	return err
}

type (
	// RestoreConfig names the archive, the new cluster and the node to restore.
	RestoreConfig = restore.Config
	// Restored describes the result of a Restore.
	Restored = restore.Restored
	// NotEmptyError says that the target directory of a Restore is not empty.
	NotEmptyError = restore.NotEmptyError
)

// ErrUnfinished says that a Restore was cut off, and has to be run again before a node can start from its directory.
var ErrUnfinished = restore.ErrUnfinished

// Restore makes the data directory of one node of a new cluster from an archive, atomically. Run it at each node with the same
// archive, list, certificate authority and epoch. The new cluster has the saved contents, its own id and a higher epoch. Then Open
// each node without InitialCluster.
func Restore(ctx context.Context, cfg RestoreConfig) (Restored, error) {
	if err := abspath.Pin(&cfg.Archive, &cfg.Dir, &cfg.TLSDir); err != nil {
		return Restored{}, err
	}
	return restore.Run(ctx, cfg)
}
