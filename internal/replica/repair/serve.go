package repair

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"flotilla/internal/cluster/peerrpc"
	"flotilla/internal/format/record"
	"flotilla/raft/wire"
)

const (
	// transferElections is how many election timeouts the sender of a state (see stateService)
	// waits for its transfer to make progress. The receiver waits equally long for the sender to
	// resume a broken transfer.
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

// serveState sends the peer a snapshot of everything that the replica here has applied. It gives up
// if the transfer makes no progress, as on a disk that hangs, so that the receiver can ask another
// replica.
func (r *Repairer) serveState(ctx context.Context, transfer *stateTransfer) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	timeout := transferElections * r.cfg.ElectionTimeout
	// Any machine but a keyspace's has to be copied first, and that work reports no progress.
	var copyTime time.Duration
	if !r.cfg.Catalog.IsKeyspace(transfer.group) {
		rate := min(cmp.Or(r.cfg.Rate, slowestBytesPerSecond), slowestBytesPerSecond)
		copyTime = time.Duration(r.stateSize(transfer.group)/rate) * time.Second
	}
	stallTimer := time.AfterFunc(timeout+copyTime, func() {
		cancel(errors.New("its snapshot makes no progress"))
	})
	defer stallTimer.Stop()

	snapshot, err := r.cfg.Snapshots.MakeAnySnapshot(ctx, transfer.group)
	if err != nil {
		return err
	}
	if snapshot.Index < transfer.minIndex {
		return &wire.Error{
			Code:   wire.CodeNotApplied,
			Group:  transfer.group,
			Detail: fmt.Sprintf("its replica has applied %d, and %d is needed", snapshot.Index, transfer.minIndex),
		}
	}

	size := r.stateSize(transfer.group)
	// Allow more time for a large state, because the receiver verifies all of it at the end.
	timeout += time.Duration(size/slowestBytesPerSecond) * time.Second
	unregister := r.stateTransfers.add(transfer)
	defer unregister()
	r.cfg.Log.Info("a replica sends its state to a peer, and may first have to read all of it",
		"group", transfer.group, "peer", transfer.peer, "bytes", size)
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
	// The first callback is called on progress and restarts the timeout. The second gets
	// the result.
	r.cfg.Send(ctx, m, transfer.minIndex, func() { stallTimer.Reset(timeout) }, func(err error) {
		sent <- err
	})
	select {
	case err := <-sent:
		return err
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}
