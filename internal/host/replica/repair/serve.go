package repair

import (
	"context"
	"errors"
	"fmt"
	"math"
	"time"

	"flotilla/internal/format/record"
	"flotilla/internal/util/stall"
	"flotilla/quictransport/peerrpc"
	"flotilla/raft/wire"
	"flotilla/snapshotstream"
)

const (
	// transferElections is how many election timeouts the sender of a state (see stateService)
	// waits for its transfer to make progress. The receiver waits equally long for the sender to
	// report its position, or to resume a broken transfer.
	transferElections = 30
	// The sender waits one more second for each slowestBytesPerSecond bytes of the state. For a
	// state of 800 MiB, that is 100 seconds more.
	slowestBytesPerSecond = 8 << 20
)

// stateRequest asks for a snapshot of Group that includes the entry at MinIndex.
type stateRequest struct {
	Group    wire.GroupID
	MinIndex wire.Index
}

// stateService lets a node whose replica has lost its state fetch the state of a peer. The peer
// (the sender) makes a snapshot, and sends it to the caller (the receiver) in the same way as a
// Raft leader sends a snapshot to a follower. The sender replies to the call once the receiver has
// the snapshot.
var stateService = peerrpc.NewService("flotilla.lend", peerrpc.Record[stateRequest](new(record.Codec)), peerrpc.Empty)

// handleStateRequest answers stateService, which a peer calls when its replica has lost its state.
func (r *Repairer) handleStateRequest(
	ctx context.Context,
	from wire.NodeID,
	q stateRequest,
) (none peerrpc.None, _ error) {
	if from == r.cfg.Self {
		return none, &wire.Error{Code: wire.CodeBadRequest, Group: q.Group}
	}
	// The replicas regularly compare hashes of their states, and Differs says that the replica here
	// was found to differ from another. Do not spread its state: the copy would agree with it in
	// the next comparison, and the two might outvote the correct replica.
	if r.cfg.Node.Differs(q.Group) {
		return none, &wire.Error{
			Code:   wire.CodeConflict,
			Group:  q.Group,
			Detail: "its replica was found to differ from another",
		}
	}
	return none, r.serveState(ctx, &stateTransfer{group: q.Group, peer: from, minIndex: q.MinIndex})
}

// stateSize returns the size of the state in the newest snapshot of group id. That is either a file
// of its own (Newest), or only a reference to the machine's file (Referred).
func (r *Repairer) stateSize(id wire.GroupID) int64 {
	if _, source := r.cfg.SnapshotReader.Referred(id); source != nil {
		return source.Size()
	}
	_, size, _ := r.cfg.SnapshotReader.Newest(id)
	return size
}

// serveState sends the peer a snapshot from which its log can continue. It gives up if the work
// makes no progress, as on a disk that hangs, so that the receiver can ask another replica.
func (r *Repairer) serveState(ctx context.Context, transfer *stateTransfer) error {
	// A keyspace's newest state costs nothing, because its snapshot is a reference. Any other
	// machine has to be copied, so a copy that exists or is being written is preferred.
	if !r.cfg.Catalog.IsKeyspace(transfer.group) {
		err := r.makeAndSend(ctx, transfer, transfer.minIndex)
		if !isUnusable(err) {
			return err
		}
	}
	return r.makeAndSend(ctx, transfer, allApplied)
}

// allApplied asks for a snapshot of everything that a replica has applied.
const allApplied wire.Index = math.MaxUint64

// isUnusable reports whether sending the same snapshot again is pointless, because it is damaged
// here or has arrived damaged twice.
func isUnusable(err error) bool {
	refused, isRefusal := errors.AsType[*snapshotstream.RefusedError](err)
	return errors.Is(err, snapshotstream.ErrCorrupt) ||
		(isRefusal && refused.Reason == snapshotstream.ReasonQuarantined)
}

// stallLimit returns how long work on the state of group id may show no progress. A large state
// gets more time, because a machine may read all of it before it writes the first byte, and the
// receiver verifies all of it at the end.
func (r *Repairer) stallLimit(id wire.GroupID) time.Duration {
	return transferElections*r.cfg.ElectionTimeout + time.Duration(r.stateSize(id)/slowestBytesPerSecond)*time.Second
}

// makeSnapshot returns a snapshot of group id that reaches minIndex, if the replica here does.
func (r *Repairer) makeSnapshot(ctx context.Context, id wire.GroupID, minIndex wire.Index) (wire.Snapshot, error) {
	limit := r.stallLimit(id)
	if r.cfg.Catalog.IsKeyspace(id) { // a reference takes no longer for a large state
		limit = transferElections * r.cfg.ElectionTimeout
	}
	ctx, watch := stall.Begin(ctx, limit)
	defer watch.End()
	stopPolling := watch.Poll(func() uint64 { return r.cfg.Snapshots.SnapshotProgress(id) })
	defer stopPolling()
	return r.cfg.Snapshots.MakeSnapshotReaching(ctx, id, minIndex)
}

// notApplied is the error for a replica whose state is too old for the log that is to continue it.
func notApplied(id wire.GroupID, applied, needed wire.Index) error {
	return &wire.Error{
		Code:   wire.CodeNotApplied,
		Group:  id,
		Detail: fmt.Sprintf("its replica has applied %d, and %d is needed", applied, needed),
	}
}

// makeAndSend is one try of serveState, with a snapshot that reaches minIndex.
func (r *Repairer) makeAndSend(ctx context.Context, transfer *stateTransfer, minIndex wire.Index) error {
	snapshot, err := r.makeSnapshot(ctx, transfer.group, minIndex)
	if err != nil {
		return err
	}
	if snapshot.Index < transfer.minIndex {
		return notApplied(transfer.group, snapshot.Index, transfer.minIndex)
	}

	ctx, watch := stall.Begin(ctx, r.stallLimit(transfer.group))
	defer watch.End()
	unregister := r.stateTransfers.add(transfer)
	defer unregister()
	r.cfg.Log.Info("a replica sends its state to a peer, and may first have to read all of it",
		"group", transfer.group, "peer", transfer.peer, "bytes", r.stateSize(transfer.group))
	// Send takes a Raft message of type MsgSnapshot. No Raft core sees this message, so any valid
	// term will do.
	m := wire.Message{
		Type:    wire.MsgSnapshot,
		Group:   transfer.group,
		From:    r.cfg.Self,
		To:      transfer.peer,
		Term:    snapshot.Term,
		Index:   snapshot.Index,
		LogTerm: snapshot.Term,
	}
	sent := make(chan error, 1)
	r.cfg.Send(ctx, m, transfer.minIndex, watch.Moved, func(err error) { sent <- err })
	select {
	case err := <-sent:
		return err
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}
