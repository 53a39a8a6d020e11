package repair

import (
	"context"
	"errors"
	"fmt"
	"time"

	"flotilla/internal/cluster/peerrpc"
	"flotilla/internal/format/record"
	"flotilla/raft/wire"
)

const (
	// transferElections is for how many election timeouts a sender waits for a step of its
	// transfer. A receiver waits as long for a sender to go on with a broken one.
	transferElections = 30
	// The sender waits one more second for each slowestSnapshot bytes of the state.
	slowestSnapshot = 8 << 20
)

// stateRequest asks for a snapshot of Group that includes the entry at MinIndex.
type stateRequest struct {
	Group    wire.GroupID
	MinIndex wire.Index
}

// stateService sends the caller a snapshot by an ordinary transfer, and replies once the caller
// has it.
var stateService = peerrpc.NewService("flotilla.lend", peerrpc.Record[stateRequest](new(record.Codec)), peerrpc.Empty)

func (r *Repairer) handleStateRequest(
	ctx context.Context,
	from wire.NodeID,
	q stateRequest,
) (none peerrpc.None, _ error) {
	if from == r.cfg.Self {
		return none, &wire.Error{Code: wire.CodeBadRequest, Group: q.Group}
	}
	if r.cfg.Node.Differs(q.Group) { // a copy would give its state a second vote
		return none, &wire.Error{
			Code:   wire.CodeConflict,
			Group:  q.Group,
			Detail: "its replica was found to differ from another",
		}
	}
	return none, r.serveState(ctx, &stateTransfer{group: q.Group, peer: from, minIndex: q.MinIndex})
}

// serveState sends a snapshot of all that the replica here has applied. It gives up if that makes
// no progress, as on a disk that hangs, so that the receiver can ask another replica.
func (r *Repairer) serveState(ctx context.Context, x *stateTransfer) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	timeout := transferElections * r.cfg.ElectionTimeout
	silence := time.AfterFunc(timeout, func() {
		cancel(errors.New("its snapshot makes no progress"))
	})
	defer silence.Stop()

	s, err := r.cfg.Snapshots.MakeAnySnapshot(ctx, x.group)
	if err != nil {
		return err
	}
	if s.Index < x.minIndex {
		return &wire.Error{
			Code:   wire.CodeNotApplied,
			Group:  x.group,
			Detail: fmt.Sprintf("its replica has applied %d, and %d is needed", s.Index, x.minIndex),
		}
	}

	_, size, _ := r.cfg.SnapshotReader.Newest(x.group)
	if _, source := r.cfg.SnapshotReader.Referred(x.group); source != nil {
		size = source.Size()
	}

	// the receiver verifies the whole at the end
	timeout += time.Duration(size/slowestSnapshot) * time.Second
	defer r.stateTransfers.add(x)()
	r.cfg.Log.Info("a replica sends its state to a peer, and may first have to read all of it",
		"group", x.group, "peer", x.peer, "bytes", size)
	// No Raft core sees this message, so its term need only be a valid one.
	m := wire.Message{
		Type:    wire.MsgSnapshot,
		Group:   x.group,
		From:    r.cfg.Self,
		To:      x.peer,
		Term:    s.Term,
		Index:   s.Index,
		LogTerm: s.Term,
	}
	sent := make(chan error, 1)
	r.cfg.Send(ctx, m, x.minIndex, func() { silence.Reset(timeout) }, func(err error) {
		sent <- err
	})
	select {
	case err := <-sent:
		return err
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}
