package host

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"flotilla/internal/host/bootstrap"
	"flotilla/internal/host/cluster/rollcall"
	"flotilla/internal/util/ticks"
	"flotilla/quictransport"
	"flotilla/raft/multiraft"
	"flotilla/raft/wire"
)

// This file keeps a node from serving in a second cluster beside the real one.
//
// For example, nodes 1 and 2 of three are down, and the operator recovers the cluster on node 3,
// which bans ("shuts out") the other two. If they come back, they are a majority of each group as
// they remember it, and would acknowledge writes that the cluster never sees. Nodes that were
// removed while they were down or cut off can do the same.
//
// So after a start or a long pause, a node checks its membership before its replicas act (
// internal/host/recovery/DESIGN.md#recovering-group-0). It dials its peers, and each accepts or
// refuses the connection. If it is refused as shut out or removed, it stops permanently, and stores
// the refusal so that a restart changes nothing. The refusal also names the other banned nodes. The
// node refuses those in turn, so that they learn of their ban too.

// A process that has not run for pauseElections election timeouts, and at least for minPause,
// checks its membership again, just as if it had restarted. Its peers have closed their connections
// long before then, so it must dial them anyway, and asking them again costs nothing.
const (
	pauseElections = 5
	minPause       = 5 * time.Second
)

// membershipPoll is how often a write that waits for the membership check looks whether it is over.
const membershipPoll = 10 * time.Millisecond

// membership tracks whether the peers still accept this node. It asks them at every start but the
// first, and after every long pause.
type membership struct {
	// replicasStarted is closed when the check of the start is over, and the replicas run.
	replicasStarted chan struct{}
	// presence notices long pauses of the process.
	presence *rollcall.Presence
	// awaitedAnswers has the peers that have yet to answer. A peer's refusal may name further nodes
	// that are banned too. toNotify has those of them that this node has yet to tell.
	awaitedAnswers, toNotify rollcall.Roll
	// removalReports counts the peers that say that this node was removed.
	removalReports    bootstrap.Verdict
	lastRemovalReport atomic.Pointer[quictransport.Event]
	// refused is set once the node has accepted that it was shut out or removed.
	refused     atomic.Bool
	refusedOnce sync.Once
}

// beginMembershipCheck dials all members, to ask them whether this node is still a member. Its
// membership is in doubt until finishMembershipCheck returns.
func (h *Host) beginMembershipCheck() {
	h.membership.awaitedAnswers.Begin(h.dir.OtherMembers())
	h.transport.Redial()
}

// finishMembershipCheck waits until each member has accepted or refused this node, but no longer
// than an election timeout.
func (h *Host) finishMembershipCheck() {
	silent := h.membership.awaitedAnswers.Wait(h.ctx, h.cfg.ElectionTimeout)
	if len(silent) > 0 && h.ctx.Err() == nil && h.Err() == nil {
		h.log.Info("some peers have not said whether this node is still a member: it continues without their answer",
			"peers", silent)
	}
	h.checkRemovalReports()
	h.membership.presence.Confirm()
}

// hasStartedReplicas reports whether the membership check of this start is over, or there was none.
func (h *Host) hasStartedReplicas() bool {
	select {
	case <-h.membership.replicasStarted:
		return true
	default:
		return false
	}
}

// awaitRightToForward returns nil once request may go to another node. A write waits for the
// membership check after a start or a pause, as it would at a local replica, and never leaves a
// node that was refused. Its leader may be a lost node that has not heard of its ban, and would
// commit it.
//
// The wait ends early with ctx, until or the node. Each error says that nothing was sent.
func (h *Host) awaitRightToForward(ctx, until context.Context, request []byte) error {
	hasAsked := func() bool { return h.hasStartedReplicas() && !h.membershipInDoubt() }
	if !multiraft.IsForwardedWrite(request) {
		return nil
	}

	const asking = "this node has yet to learn whether it is still a member"
	for !hasAsked() && !h.membership.refused.Load() {
		// Only the end of the first check is signalled. Pauses are rare, so polling will do.
		started := h.membership.replicasStarted
		if h.hasStartedReplicas() {
			started = nil
		}
		select {
		case <-started:
		case <-time.After(membershipPoll):
		case <-h.ctx.Done():
			return &Error{Code: wire.CodeStopped}
		case <-ctx.Done():
			return &Error{Code: wire.CodeTimeout, Detail: asking, Cause: context.Cause(ctx)}
		case <-until.Done():
			return &Error{Code: wire.CodeUnreachable, Detail: asking}
		}
	}
	// The refusal is read last, because it is set before the answer that ends the check.
	if h.membership.refused.Load() {
		return &Error{Code: wire.CodeUnreachable, Detail: "this node is no longer a member"}
	}
	return nil
}

// watchPauses asks the members again after each long pause of the process.
func (h *Host) watchPauses() {
	for ticks.Sleep(h.ctx, h.cfg.ElectionTimeout) == nil {
		if h.membership.presence.Renew() {
			continue
		}
		h.log.Info("this process was paused: it asks its peers whether it is still a member")
		h.beginMembershipCheck()
		h.finishMembershipCheck()
	}
}

// membershipInDoubt reports whether the node has yet to ask the other members, after a start or a
// pause. h.membership.presence detects a pause: it lapses unless the running process keeps renewing
// it. The result is false for a node that has never had peers, or is closing.
func (h *Host) membershipInDoubt() bool {
	return h.membership.presence.Lapsed() && !h.alone() && !h.closing.Load()
}

func (h *Host) newPresence() *rollcall.Presence {
	return rollcall.NewPresence(max(pauseElections*h.cfg.ElectionTimeout, minPause))
}

// noteAnswer records that a peer has answered whether this node is still a member, if e is such an
// answer. The last answer that h.membership.awaitedAnswers waits for lets the replicas start. So
// noteAnswer must be called after handleRefusal, which stops the node if the answer is a refusal.
func (h *Host) noteAnswer(e quictransport.Event) {
	switch reason := closeErrorOf(e.Err).Reason; reason {
	case quictransport.ReasonShutOut, quictransport.ReasonRemoved:
		// Either side may have refused the other, and both cases count as an answer. If this node
		// has refused the peer, the peer has also been told of its ban now.
		h.membership.awaitedAnswers.Note(e.Peer)
		h.membership.toNotify.Note(e.Peer)
	case quictransport.ReasonDuplicate, quictransport.ReasonShutdown, quictransport.ReasonOverload:
		// This is not an answer. The next attempt to connect decides.
	default:
		if e.Kind == quictransport.EventConnected || e.Kind == quictransport.EventRefused {
			h.membership.awaitedAnswers.Note(e.Peer)
		}
	}
}

// handleBan handles a peer's report that this node was shut out or removed. e.Said() is the reason
// that the peer gave when it closed the connection.
func (h *Host) handleBan(e quictransport.Event) {
	switch {
	case !slices.Contains(h.dir.OtherMembers(), e.Peer):
		// Ignore a report from a node that is not a member.
	case e.Said() == quictransport.ReasonShutOut:
		// One member's report must be enough. The nodes that were shut out may be the majority, so
		// waiting for a majority of reports could let them go on as a second cluster.
		h.stopRefused(e)
	default:
		// The peer says that this node was removed. One such report does not suffice.
		h.membership.removalReports.Note(e.Peer)
		h.membership.lastRemovalReport.Store(&e)
		// While the node is still asking, other members may yet accept it. Decide now only if most
		// of them report the removal. Otherwise finishMembershipCheck decides.
		if !h.membershipInDoubt() || h.membership.removalReports.Reached(h.NodeID(), h.View()) {
			h.checkRemovalReports()
		}
	}
}

// checkRemovalReports stops the node if the reports of its removal are credible. They are if most
// members report the removal (Reached). They also are if the nodes that still accept this node are
// not a quorum of group 0 (Unopposed).
func (h *Host) checkRemovalReports() {
	report := h.membership.lastRemovalReport.Load()
	if report == nil {
		return
	}
	self := h.NodeID()
	view := h.View()
	credible := h.membership.removalReports.Reached(self, view) ||
		h.membership.removalReports.Unopposed(self, view, slices.Collect(maps.Keys(h.connected())))
	if credible {
		h.stopRefused(*report)
	}
}

// stopRefused ends the node's work permanently, because of the refusal e. It takes the replicas out
// of service immediately, because the program that embeds the node may be slow to close it. It
// stores the refusal last, because the disk may hang.
func (h *Host) stopRefused(e quictransport.Event) {
	h.membership.refusedOnce.Do(func() {
		refusal := bootstrap.Refusal{
			Peer:    e.Peer,
			Addr:    e.Addr,
			ShutOut: e.Said() == quictransport.ReasonShutOut,
		}
		why := fmt.Errorf("node %d: %w", h.NodeID(), refusal.Err(h.cfg.Dir))
		// This comes first, because the writes for a replica that is out of service are forwarded.
		h.membership.refused.Store(true)
		h.quarantineAll(why)
		h.forwardRefusal(e)
		h.fail(why)
		if err := refusal.Store(h.cfg.Dir); err != nil {
			h.alertLog.Error("cannot record that the cluster has refused this node", "error", err,
				"next", "do not start it again: if it then reaches no member, it serves stale data")
		}
	})
}

// failWithDataGroups fails a node that was removed or whose program is too old, and takes its data
// groups out of service at once. No refusal needs to be stored, because the next start is refused
// in the same way. Group 0 stays in service, so that the node can still answer the request that has
// removed it.
func (h *Host) failWithDataGroups(why error) {
	for _, g := range h.dir.Log.Groups() {
		if g.Group != wire.MetadataGroup {
			h.engine.Quarantine(g.Group, why)
		}
	}
	h.fail(why)
}

// forwardRefusal passes the refusal e on to other nodes. e.Banned lists the other nodes that the
// peer has banned for the same reason. They may be unable to reach that peer and learn of their ban
// there. So this node refuses them from now on, which tells them. h.membership.toNotify tracks
// those that have yet to be told.
func (h *Host) forwardRefusal(e quictransport.Event) {
	others := slices.DeleteFunc(h.dir.OtherMembers(), func(id NodeID) bool {
		return id == e.Peer || !slices.Contains(e.Banned(), id)
	})
	h.membership.toNotify.Begin(others)
	if e.Said() == quictransport.ReasonShutOut {
		h.transport.ShutOut(others)
		return
	}
	for _, id := range others {
		h.transport.RemovePeer(id)
	}
}

// closeTransport closes the transport. It first gives the nodes that forwardRefusal has named an
// election timeout to connect and be refused.
func (h *Host) closeTransport(ctx context.Context) error {
	h.membership.toNotify.Wait(ctx, h.cfg.ElectionTimeout)
	return h.transport.Close(ctx)
}

// foreignAndReverted returns two kinds of members that are not connected. A member is foreign if a
// node of another cluster answers at its address. It is reverted if it has said that its data
// directory is an older copy.
func (h *Host) foreignAndReverted() (foreign, reverted []NodeID) {
	for _, p := range h.transport.Peers() {
		switch end := closeErrorOf(p.LastError); {
		case p.Connected || p.Addr == "":
			// A peer that is connected, or has no known address, belongs in neither list.
		case end.Reason == quictransport.ReasonWrongCluster || isOfAnotherFounding(end):
			foreign = append(foreign, p.ID)
		case end.Reason == quictransport.ReasonReverted && end.Remote:
			reverted = append(reverted, p.ID)
		}
	}
	return foreign, reverted
}

// refusedAndRefusing returns the members that are not connected because one side knows the other by
// another data directory: those that this node refuses, and those that refuse this node.
func (h *Host) refusedAndRefusing() (refused, refusing []NodeID) {
	for _, p := range h.transport.Peers() {
		switch end := closeErrorOf(p.LastError); {
		case p.Connected || p.Addr == "" || end.Reason != quictransport.ReasonGeneration:
			// The peer belongs in neither list.
		case end.Remote:
			refusing = append(refusing, p.ID)
		default:
			refused = append(refused, p.ID)
		}
	}
	return refused, refusing
}

// closeErrorOf returns how a connection ended, or the zero value if err does not say.
func closeErrorOf(err error) quictransport.CloseError {
	if end, ok := errors.AsType[*quictransport.CloseError](err); ok {
		return *end
	}
	return quictransport.CloseError{}
}
