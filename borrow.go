package flotilla

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"flotilla/catalog"
	"flotilla/internal/bell"
	"flotilla/raft/multiraft"
	"flotilla/raft/wire"
)

// The snapshots of a large keyspace refer to its file, so a replica whose file is damaged has nothing to rebuild it from. Its log and
// its votes are intact, though. It borrows a snapshot from another replica, and then starts again as it would from its own.
// A snapshot holds only committed entries, so any replica may lend one, and the group needs neither a leader nor a majority for that.

const (
	// lendService sends the caller a snapshot. The request is [group, least index], and the reply is empty once the caller has it.
	lendService = "flotilla.lend"
	// lendElections is for how many election timeouts a lender waits for a step of that, and longer for a large state.
	// A borrower waits as long for a lender to go on with a broken transfer.
	lendElections = 30
)

// mayRefer is multiraft.Config.MayRefer. Snapshots are copies while a node runs version 0.2, which lends nothing, and from the moment
// at which a keyspace is to have one voter.
func (h *Host) mayRefer(id GroupID) bool {
	view, placed := h.catalog.View(), h.placed(id)
	return h.cfg.isKeyspace(placed.Kind) && len(placed.Voters) > 1 &&
		(view.Upgraded || len(view.Doubtful(func(n catalog.Node) bool { return n.Upgraded })) == 0)
}

// borrowing returns Health.Borrowing.
func (h *Host) borrowing() []GroupID {
	return slices.DeleteFunc(h.loans.expected(), func(id GroupID) bool {
		s, _ := h.engine.GroupStatus(id)
		return !errors.Is(s.Err, multiraft.ErrNoState)
	})
}

// ownCopy returns the index of the newest snapshot of group id that has a file, or 0, and whether the log here continues from there.
func (h *Host) ownCopy(id GroupID) (at Index, continued bool) {
	file, _, _ := h.shelf.Newest(id)
	first, _ := h.store.Bounds(id)
	return file.Index, file.Index+1 >= first
}

// borrow stores a snapshot of group id that reaches the beginning of the log here. It asks the other members in turn.
// If that fails, attempt says how far it came.
func (h *Host) borrow(ctx context.Context, id GroupID) (attempt failedLoan, _ error) {
	if at, ok := h.ownCopy(id); ok && at > 0 { // it arrived after the last attempt had ended
		h.loans.expect(id)
		return attempt, nil
	}
	began := time.Now()
	first, _ := h.store.Bounds(id)
	partBefore, bytesBefore, _ := h.snapshots.Staged(id)
	failures := []error{errors.New("no other replica has lent its state")}
	for _, peer := range h.placed(id).Members.Members() {
		if peer == h.identity.NodeID {
			continue
		}
		has := h.hasApplied(ctx, peer, id, first-1)
		if has { // the others are asked all the same, because their refusals say why
			h.loans.ask(id, h.cfg.ElectionTimeout)
		}
		err := h.borrowFrom(ctx, &loan{group: id, peer: peer, least: first - 1, arrived: make(chan struct{}, 1)})
		if err == nil {
			h.log.Info("a replica has borrowed the state of a peer", "group", id, "peer", peer)
			return attempt, nil
		}
		h.loans.refused(id)
		attempt.found = attempt.found || has && CodeOf(err) != CodeConflict
		failures = append(failures, fmt.Errorf("node %d: %w", peer, err))
	}
	// An offer alone is no progress: this node may have refused it for lack of room, and will do so again.
	part, bytes, _ := h.snapshots.Staged(id)
	attempt.took, attempt.progressed = time.Since(began), bytes > 0 && (part.ID != partBefore.ID || bytes > bytesBefore)
	attempt.pause = h.loans.fail(id, attempt, h.cfg.ElectionTimeout)
	return attempt, errors.Join(failures...)
}

// afterFailedLoan returns the operator's next step. disk is the fault of this node's disk, or nil.
func afterFailedLoan(disk error, peerHasState bool) string {
	switch {
	case disk != nil:
		return fmt.Sprintf("mend this node's disk (%v), and have the keyspace's other nodes running", disk)
	case peerHasState:
		return "a peer has the state, so keep the keyspace's other nodes running, and mend what the error names; " +
			"the transfer is repeated by itself, after five minutes at most"
	}
	return "start the keyspace's other nodes; if all run and none can lend a state, use `flotilla keyspace restore`"
}

func (h *Host) borrowFrom(ctx context.Context, x *loan) error {
	defer h.loans.add(x)()
	request := wire.AppendUint(wire.AppendUint(wire.AppendArray(nil, 2), uint64(x.group)), uint64(x.least))
	if _, err := h.Call(ctx, x.peer, lendService, request); err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, h.cfg.ElectionTimeout) // the courier tells the sender first
	defer cancel()
	select {
	case <-x.arrived:
		return nil
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

// hasApplied reports whether the replica of group id at peer is in service and has come as far as least.
func (h *Host) hasApplied(ctx context.Context, peer NodeID, id GroupID, least Index) bool {
	ctx, cancel := context.WithTimeout(ctx, h.cfg.ElectionTimeout)
	defer cancel()
	p, err := h.Group(id).positionAt(ctx, peer)
	return err == nil && p.Applied >= least
}

// ledElsewhere reports whether another node leads group id, which shows that the group has a majority without the replica here.
func (h *Host) ledElsewhere(ctx context.Context, id GroupID) bool {
	return slices.ContainsFunc(h.placed(id).Members.Voters, func(peer NodeID) bool {
		ctx, cancel := context.WithTimeout(ctx, h.cfg.ElectionTimeout)
		defer cancel()
		return peer != h.identity.NodeID && h.engine.LeadsAt(ctx, peer, id) == nil
	})
}

// offerSnapshot is courier.Config.Offer.
func (h *Host) offerSnapshot(ctx context.Context, m wire.Message) error {
	if x, _ := h.loans.of(m.Group); x != nil && x.peer == m.From && m.Index >= x.least {
		if s, _ := h.engine.GroupStatus(m.Group); errors.Is(s.Err, multiraft.ErrNoState) {
			h.loans.expect(m.Group)
			return nil
		}
	}
	return h.engine.OfferSnapshot(ctx, m)
}

// installSnapshot is courier.Config.Install. A borrowed snapshot is restored when its replica starts again.
func (h *Host) installSnapshot(ctx context.Context, id GroupID, s wire.Snapshot) error {
	if x, _ := h.loans.of(id); x != nil {
		bell.Ring(x.arrived)
		return nil
	}
	return h.engine.InstallSnapshot(ctx, id, s)
}

// serveLend answers lendService.
func (h *Host) serveLend(ctx context.Context, from NodeID, request []byte) ([]byte, error) {
	r := wire.NewReader(request)
	r.Array(2)
	x := &loan{group: GroupID(r.UintMax(wire.MaxNumber)), peer: from, least: Index(r.UintMax(wire.MaxNumber))}
	if err := r.Done(); err != nil || from == h.identity.NodeID {
		return nil, &Error{Code: CodeBadRequest, Group: x.group, Cause: err}
	}
	if slices.Contains(slices.Concat(h.checker.Spared(), h.checker.Disputed()), x.group) { // a copy would give its state a second vote
		return nil, &Error{Code: CodeConflict, Group: x.group, Detail: "its replica was found to differ from another"}
	}
	return nil, h.lend(ctx, x)
}

// lend sends a snapshot of all that the replica here has applied. It gives up if that makes no progress, as on a disk that hangs,
// so that the borrower can ask another replica.
func (h *Host) lend(ctx context.Context, x *loan) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	patience := lendElections * h.cfg.ElectionTimeout
	silence := time.AfterFunc(patience, func() { cancel(errors.New("its snapshot makes no progress")) })
	defer silence.Stop()
	s, err := h.engine.MakeAnySnapshot(ctx, x.group)
	if err != nil {
		return err
	}
	if s.Index < x.least {
		return &Error{Code: wire.CodeNotApplied, Group: x.group, Detail: fmt.Sprintf("its replica has applied %d, and %d is needed", s.Index, x.least)}
	}
	_, size, _ := h.shelf.Newest(x.group)
	if _, source := h.shelf.Referred(x.group); source != nil {
		size = source.Size()
	}
	patience += time.Duration(size/slowestSnapshot) * time.Second // the borrower verifies the whole at the end
	defer h.loans.add(x)()
	h.log.Info("a replica lends its state to a peer, and may first have to read all of it", "group", x.group, "peer", x.peer, "bytes", size)
	// No Raft core sees this message, so its term need only be a valid one.
	m := wire.Message{Type: wire.MsgSnapshot, Group: x.group, From: h.identity.NodeID, To: x.peer, Term: s.Term, Index: s.Index, LogTerm: s.Term}
	sent := make(chan error, 1)
	h.courier.Send(ctx, m, x.least, func() { silence.Reset(patience) }, func(err error) { sent <- err })
	select {
	case err := <-sent:
		return err
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}
