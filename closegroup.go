package flotilla

import (
	"context"
	"errors"
	"slices"
	"time"

	"flotilla/internal/pause"
	"flotilla/raft/multiraft"
	"flotilla/raft/wire"
)

const (
	// closeService has the leader of a group close it. The request is the group's id, and the reply is empty.
	closeService = "flotilla.close"
	// closeElections is for how many election timeouts a deletion waits for its group to have a leader.
	closeElections = 4
)

func (h *Host) serveClose(ctx context.Context, _ NodeID, request []byte) ([]byte, error) {
	r := wire.NewReader(request)
	id := GroupID(r.UintMax(wire.MaxNumber))
	if err := r.Done(); err != nil || id == wire.MetadataGroup {
		return nil, &Error{Code: CodeBadRequest, Group: id, Cause: err}
	}
	err := h.engine.CloseGroup(ctx, id)
	if errors.Is(err, multiraft.ErrNoState) {
		return nil, &Error{Code: CodeConflict, Group: id, Detail: "the replica waits for the state of a peer"}
	}
	if multiraft.Passing(err) && CodeOf(err) == CodeQuarantined { // that code would say that the replica stays out of service
		return nil, &Error{Code: CodeStorage, Group: id, Detail: "the replica is being reopened"}
	}
	return nil, err
}

// closeGroup is steward.Config.Close.
//
// A leader of an earlier version cannot close its group, so it is asked to hand over to a voter that can. If there is none, the group
// is deleted unclosed once that leader has kept its place for an election timeout, which shows that it has a majority.
// A group is also deleted unclosed if so many voters are out of service for good that the others are no majority, or if
// no member has a state left to lend.
func (h *Host) closeGroup(ctx context.Context, id GroupID) error {
	patience := closeElections * h.cfg.ElectionTimeout
	if deadline, ok := ctx.Deadline(); ok {
		patience = min(patience, time.Until(deadline)*4/5) // the caller is to hear the reason
	}
	ctx, cancel := context.WithTimeout(ctx, patience)
	defer cancel()
	doubt, stateless, unledAt := false, false, time.Now()
	for delay := time.Millisecond; ; delay = min(2*delay, h.cfg.Heartbeat) {
		round := h.askToClose(ctx, id)
		doubt, stateless = doubt || round.doubt, stateless || round.stateless
		switch {
		case round.closed || round.dead || h.placed(id).Deleted || h.catalog.View().Swept(id):
			return nil
		case round.oldLeader == wire.NoNode:
			unledAt = time.Now()
		case round.able != wire.NoNode:
			_ = h.engine.TransferLeaderAt(ctx, round.oldLeader, id, round.able) // the next round shows the outcome
		case time.Since(unledAt) > h.cfg.ElectionTimeout:
			return nil
		}
		// A round that the deadline cuts short would leave the outcome unknown, so none begins just before it.
		if end, _ := ctx.Deadline(); time.Until(end) < 2*delay || pause.For(ctx, delay) != nil {
			break
		}
	}
	next := "bring its nodes back, or delete it by force (--unsafe-force) if they are stopped for good"
	if stateless {
		next = "a replica has lost its state: bring all nodes back in reach and let transfers end; use --unsafe-force only if that " +
			"mends nothing, or if the missing nodes are stopped for good"
	}
	if doubt {
		return &Error{Code: CodeUnknownOutcome, Group: id, Detail: "no majority has confirmed its end; it is deleted if one still does: " + next}
	}
	// Without a leader, nobody can tell whether the closing entry of an earlier request is committed.
	const earlier = "an earlier deletion with an unknown outcome may have closed it already, and then ends when a majority is back; "
	return &Error{Code: CodeUnsafe, Group: id, Detail: "it has no leader, and replicas out of reach could go on taking writes; " + earlier + next}
}

// closeRound is what the members of a group have answered to a request to close it.
type closeRound struct {
	closed bool
	// dead says that the voters which are out of service leave no majority, or that no member is left to mend the others.
	dead bool
	// out is the member that has answered so, in the answer of a single one.
	out NodeID
	// stateless says that a member is out of service until a peer lends it a state.
	stateless bool
	// doubt says that a request has an unknown outcome.
	doubt bool
	// oldLeader leads the group but cannot close it. able is a voter that could if it led.
	oldLeader, able NodeID
}

// askToClose asks all members at once, so that a silent one delays nothing.
func (h *Host) askToClose(ctx context.Context, id GroupID) (round closeRound) {
	ctx, cancel := context.WithTimeout(ctx, 2*h.cfg.ElectionTimeout)
	defer cancel()
	placed := h.placed(id)
	members := slices.Compact(slices.Sorted(slices.Values(slices.Concat(placed.Members.Members(), placed.Voters))))
	answers := make(chan closeRound, len(members))
	for _, node := range members {
		go func() {
			var a closeRound
			_, err := h.Call(ctx, node, closeService, wire.AppendUint(nil, uint64(id)))
			switch code := CodeOf(err); {
			case err == nil:
				a.closed = true
				cancel()
			case code == CodeQuarantined:
				a.out = node
			case code == CodeConflict: // no proposal ends with that
				a.stateless = true
			case code == CodeUnknownOutcome:
				a.doubt = true
			case code == CodeNotLeader && placed.Members.IsVoter(node):
				a.able = node
			case code == CodeUnreachable && h.engine.LeadsAt(ctx, node, id) == nil:
				a.oldLeader = node
			}
			answers <- a
		}()
	}
	voters, out, stateless := placed.Members.Voters, 0, 0
	for range members {
		a := <-answers
		round.closed, round.doubt = round.closed || a.closed, round.doubt || a.doubt
		round.oldLeader, round.able = max(round.oldLeader, a.oldLeader), max(round.able, a.able)
		if slices.Contains(voters, a.out) {
			out++
		}
		if a.stateless {
			round.stateless = true
			stateless++
		}
	}
	// The catalog learns late of a change of the voters, so none may be under way.
	settled := !placed.Members.Joint() && slices.Equal(slices.Sorted(slices.Values(voters)), slices.Sorted(slices.Values(placed.Voters)))
	noneServes := len(members) > 0 && out+stateless == len(members)
	noMajority := out > 0 && settled && 2*out >= len(voters)
	round.dead = noneServes || noMajority
	return round
}
