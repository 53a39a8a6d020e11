package host

import (
	"context"
	"errors"
	"io"

	"flotilla/internal/host/cluster/catalogsync"
	"flotilla/raft/wire"
	"flotilla/snapshotstream"
	"flotilla/snapshotstream/courier"
)

// This file connects the parts of a node that deal with snapshots:
//   - h.dir.Snapshots manages the files.
//   - h.snapshotStore wraps that for the Raft engine and for exports, and limits the rate of
//     writes. A snapshot in it may also be a mere reference to a keyspace's own file.
//   - h.courier sends snapshots to other nodes, and receives them.
//
// The store and the courier slow down while the engine is Busy, which means that a write to the
// Raft log is taking longer than usual.

// openCourier creates the courier, which sends and receives snapshots. It is idle until the
// transport starts.
func (h *Host) openCourier(context.Context) error {
	// If the operator has set no rate, transfers run at full speed, but give way while clients send
	// requests. A nil yield makes the courier keep to Rate instead.
	var yield func() bool
	if h.yieldToClients {
		yield = func() bool { return h.engine.Yielding() }
	}

	h.courier = courier.New(courier.Config{
		Store: h.dir.Snapshots,
		Fence: h.epochFence,
		Rate:  h.cfg.SnapshotRate,
		Busy:  func() bool { return h.engine.Busy() },
		Open: func(ctx context.Context, to NodeID) (courier.Stream, error) {
			return h.transport.OpenSnapshot(ctx, to)
		},
		// Offer asks whether the group wants an incoming snapshot, and Install hands it over once
		// it is complete. Both go through the repairer, since a damaged replica may be waiting for
		// the snapshot.
		Offer: func(ctx context.Context, m wire.Message) error {
			return h.repairer.OfferSnapshot(ctx, m)
		},
		Install: func(ctx context.Context, id GroupID, s wire.Snapshot) error {
			return h.guard.Do(id, "installing a snapshot", func() error {
				return h.repairer.InstallSnapshot(ctx, id, s)
			})
		},
		Events: h.courierEvent,
		// Hurry selects the urgent snapshots, which may be sent faster than Rate.
		Hurry: h.mayExceedRate,
		Yield: yield,
		Guard: h.guard,
	})
	return nil
}

// Transfer is a snapshot on its way to or from a peer.
type Transfer = courier.Transfer

// Transfers returns the snapshots that this node is sending or receiving at present.
func (h *Host) Transfers() []Transfer { return h.courier.Transfers() }

// exportTries is how many snapshots an export asks for at most. A snapshot that refers to a
// keyspace's file becomes invalid if the file is rewritten before the export has opened it.
const exportTries = 3

// turnTaker is a writer of package server, which limits the exports that use the disk at a time.
// Export asks for the turn only after its barrier, so that waiting for peers holds up no other
// export.
type turnTaker interface {
	AwaitExportTurn() error
}

// Export writes a snapshot of the group to w.
func (g *Group) Export(ctx context.Context, w io.Writer) (snapshotstream.Header, error) {
	if entry, _ := g.host.View().FindGroup(g.id); entry.Deleted {
		return snapshotstream.Header{}, &Error{Code: wire.CodeUnknownGroup, Group: g.id, Detail: "it is deleted"}
	}
	if err := g.checkMinLevel(ctx); err != nil {
		return snapshotstream.Header{}, err
	}
	header, err := g.exportReplica(ctx, w)
	return header, g.confirmUnknown(ctx, err)
}

// exportReplica is Export for a group that this node does not know to be deleted.
func (g *Group) exportReplica(ctx context.Context, w io.Writer) (snapshotstream.Header, error) {
	if !g.hasLocalReplica() {
		return snapshotstream.Header{}, &Error{
			Code:   wire.CodeNotLeader,
			Group:  g.id,
			Leader: g.likelyLeader(),
			Detail: "this node has no replica, and can only guess the leader",
		}
	}

	if err := g.catchUpForExport(ctx); err != nil {
		return snapshotstream.Header{}, err
	}
	if limited, ok := w.(turnTaker); ok {
		if err := limited.AwaitExportTurn(); err != nil {
			return snapshotstream.Header{}, err
		}
	}

	var header snapshotstream.Header
	var err error
	for range exportTries {
		s, failed := g.host.engine.MakeAnySnapshot(ctx, g.id)
		if failed != nil {
			return snapshotstream.Header{}, failed
		}
		header, err = g.host.snapshotStore.Export(ctx, g.id, s.Index, w)
		// Try again if the snapshot has become invalid, but only if nothing was written to w yet.
		becameInvalid := errors.Is(err, snapshotstream.ErrNotHeld)
		beganWriting := header.Index != 0
		if !becameInvalid || beganWriting {
			break
		}
	}
	if errors.Is(err, snapshotstream.ErrCorrupt) || errors.Is(err, snapshotstream.ErrNotHeld) {
		err = &Error{
			Code:   wire.CodeStorage,
			Group:  g.id,
			Cause:  err,
			Detail: "its snapshot cannot be read here",
		}
	}
	return header, err
}

// catchUpForExport waits until this node has applied everything that was acknowledged before the
// call. For that it commits a barrier, which is an empty entry.
//
// A best-effort export of group 0 must work without a leader. If ctx asks for that, the node only
// catches up with the newest catalog that it can reach.
func (g *Group) catchUpForExport(ctx context.Context) error {
	if mode := catalogsync.ModeOf(ctx); g.id == wire.MetadataGroup && mode.ToleratesNoLeader() {
		return g.host.CatchUp(ctx, mode)
	}
	_, err := g.host.engine.Barrier(ctx, g.id)
	return err
}

// likelyLeader guesses the leader of a group that has no replica here. It returns a connected
// voter, the preferred leader if possible, or NoNode. A wrong guess does little harm, since a voter
// that does not lead can name the leader.
func (g *Group) likelyLeader() NodeID {
	entry, _ := g.host.View().FindGroup(g.id)
	connected, likely := g.host.connected(), wire.NoNode
	for _, id := range entry.Members.Voters {
		if _, up := connected[id]; up && (likely == wire.NoNode || id == entry.Leader) {
			likely = id
		}
	}
	return likely
}
