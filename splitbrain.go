package flotilla

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"flotilla/catalog"
	"flotilla/catalog/birth"
	"flotilla/internal/cluster/rollcall"
	"flotilla/internal/util/ticks"
	"flotilla/quictransport"
	"flotilla/raft/wire"
)

// A cluster may go on without a node that is away, by removing it or by shutting it out in a
// recovery. Several such nodes can be the majority of a group as they remember it, and would
// acknowledge writes that the cluster never sees. So after a start or a long pause, a node asks its
// peers whether it is still a member, before its replicas act. It asks by dialling them, and they
// accept or refuse the connection. A refusal is stored, so that it outlasts a restart (ADR 0032).

// A process that has not run for pauseElections election timeouts, and at least for minPause, has
// been away as if it had restarted. Its peers have closed their connections long before, so asking
// them again costs nothing.
const (
	pauseElections = 5
	minPause       = 5 * time.Second
)

// members returns the other nodes in the local catalog that are not removed.
func (h *Host) members() (ids []NodeID) {
	for _, n := range h.catalog.View().Topology.Nodes {
		if n.ID != h.identity.NodeID && n.State != catalog.NodeRemoved {
			ids = append(ids, n.ID)
		}
	}
	return ids
}

// beginAsking dials all members. The node is away until finishAsking returns.
func (h *Host) beginAsking() {
	h.answers.Begin(h.members())
	h.transport.Redial()
}

// finishAsking waits until each member has accepted or refused this node, but no longer than an
// election timeout.
func (h *Host) finishAsking() {
	silent := h.answers.Wait(h.ctx, h.cfg.ElectionTimeout)
	if len(silent) > 0 && h.ctx.Err() == nil && h.Err() == nil {
		h.log.Info("some peers have not said whether this node is still a member: it goes on without their answer",
			"peers", silent)
	}
	h.checkRemovalReports()
	h.presence.Confirm()
}

// watchPauses asks the members again after each long pause of the process.
func (h *Host) watchPauses() {
	for ticks.Sleep(h.ctx, h.cfg.ElectionTimeout) == nil {
		if h.presence.Renew() {
			continue
		}
		h.log.Info("this process was paused: it asks its peers whether it is still a member")
		h.beginAsking()
		h.finishAsking()
	}
}

// isAway reports whether the node has yet to ask its members, after a start or a pause.
func (h *Host) isAway() bool { return h.presence.Lapsed() && !h.alone() && !h.closing.Load() }

func (h *Host) newPresence() *rollcall.Presence {
	return rollcall.NewPresence(max(pauseElections*h.cfg.ElectionTimeout, minPause))
}

// noteAnswer records that a peer has answered whether this node is still a member, if e is such an
// answer. Call it after handleRefusal, so that a refusal has taken effect when the last answer lets
// the replicas start.
func (h *Host) noteAnswer(e quictransport.Event) {
	switch reason := closeErrorOf(e.Err).Reason; reason {
	case quictransport.ReasonShutOut, quictransport.ReasonRemoved:
		h.answers.Note(e.Peer)
		h.toNotify.Note(e.Peer)
	case quictransport.ReasonDuplicate, quictransport.ReasonShutdown, quictransport.ReasonOverload:
		// This is not an answer. The next attempt to connect decides.
	default:
		if e.Kind == quictransport.EventConnected || e.Kind == quictransport.EventRefused {
			h.answers.Note(e.Peer)
		}
	}
}

// handleBan handles a peer's report that this node was shut out or removed.
func (h *Host) handleBan(e quictransport.Event) {
	switch {
	case !slices.Contains(h.members(), e.Peer):
		// Ignore a report from a node that is not a member.
	case e.Said() == quictransport.ReasonShutOut:
		// One member's report must suffice. The lost nodes may be the majority, and would go on as
		// a second cluster.
		h.stopRefused(e)
	default:
		h.removalReports.Note(e.Peer)
		h.lastRemovalReport.Store(&e)
		// While the node is still asking, other members may yet accept it. Decide now only if most
		// of them report the removal. Otherwise finishAsking decides.
		if !h.isAway() || h.removalReports.Reached(h.identity.NodeID, h.catalog.View()) {
			h.checkRemovalReports()
		}
	}
}

// checkRemovalReports stops the node if the reports of its removal are credible: most members
// report it, or no quorum of group 0 contradicts it by accepting this node.
func (h *Host) checkRemovalReports() {
	report := h.lastRemovalReport.Load()
	if report == nil {
		return
	}
	self := h.identity.NodeID
	view := h.catalog.View()
	credible := h.removalReports.Reached(self, view) ||
		h.removalReports.Unopposed(self, view, slices.Collect(maps.Keys(h.connected())))
	if credible {
		h.stopRefused(*report)
	}
}

// stopRefused ends the node's work permanently, because of the refusal e. It stops the replicas
// itself, since a program may be slow to close a node that has failed. It fails the node before it
// stores the refusal, since the disk may hang.
func (h *Host) stopRefused(e quictransport.Event) {
	h.refusedOnce.Do(func() {
		refusal := birth.Refusal{
			Peer:    e.Peer,
			Addr:    e.Addr,
			ShutOut: e.Said() == quictransport.ReasonShutOut,
		}
		why := fmt.Errorf("node %d: %w", h.identity.NodeID, refusal.Err(h.cfg.Dir))
		h.quarantineAll(why)
		h.forwardRefusal(e)
		h.fail(why)
		if err := refusal.Store(h.cfg.Dir); err != nil {
			h.alertLog.Error("the refusal of this node could not be stored", "error", err,
				"next", "do not start it again: if it then reaches no member, it serves stale data")
		}
	})
}

// stopRemoved fails a node whose own catalog has it as removed, which also refuses its next start.
// Group 0 goes on, so that a request for that removal is answered.
func (h *Host) stopRemoved(why error) {
	for _, g := range h.store.Groups() {
		if g.Group != wire.MetadataGroup {
			h.engine.Quarantine(g.Group, why)
		}
	}
	h.fail(why)
}

// forwardRefusal passes on the refusal e: this node refuses the other nodes that e names, for the
// same reason. They may be unable to reach the peer that sent it.
func (h *Host) forwardRefusal(e quictransport.Event) {
	others := slices.DeleteFunc(h.members(), func(id NodeID) bool {
		return id == e.Peer || !slices.Contains(e.Banned(), id)
	})
	h.toNotify.Begin(others)
	if e.Said() == quictransport.ReasonShutOut {
		h.transport.ShutOut(others)
		return
	}
	for _, id := range others {
		h.transport.RemovePeer(id)
	}
}

// closeTransport gives the nodes that forwardRefusal has named an election timeout to connect and
// be refused.
func (h *Host) closeTransport(ctx context.Context) error {
	h.toNotify.Wait(ctx, h.cfg.ElectionTimeout)
	return h.transport.Close(ctx)
}

// A node that bootstraps a cluster alone has nobody to ask whether it is really a member of an
// earlier cluster that has lost its disk. It finds out when a member of that cluster dials it. Once
// the new cluster has a second node, such a caller is treated as stale and stops nothing.

// alone reports whether the cluster has never had another node.
func (h *Host) alone() bool { return len(h.catalog.View().Topology.Nodes) == 1 }

// detectSplitBrain passes e to watchSplitBrain if it shows an earlier cluster, and reports whether
// it does. A caller with another cluster id counts only until a newly bootstrapped node serves,
// because the old nodes also dial a node that was restored at its address.
func (h *Host) detectSplitBrain(e quictransport.Event) bool {
	// There are two signs of an earlier cluster: a caller with another cluster id, and a caller
	// that knows this node by another data directory (ReasonGeneration).
	foreign := closeErrorOf(e.Err).Reason == quictransport.ReasonWrongCluster && h.bootstrapped && !h.hasServed()
	if !h.alone() || !foreign && e.Said() != quictransport.ReasonGeneration {
		return false
	}
	select {
	case h.splitBrain <- e:
	default:
	}
	return true
}

// watchSplitBrain lets the node register and serve, after Config.FoundingWait if that applies. It
// fails the node when an earlier cluster shows up.
func (h *Host) watchSplitBrain() {
	var waited <-chan time.Time
	// A node that has bootstrapped alone and not registered yet first gives an earlier cluster time
	// to dial it.
	if h.cfg.FoundingWait > 0 && h.alone() && h.meta.generation(h.identity.NodeID) != h.identity.Generation {
		waited = time.After(h.cfg.FoundingWait)
	} else {
		h.tasks.Go(h.registerAndServe)
	}

	for {
		select {
		case <-waited:
			h.tasks.Go(h.registerAndServe)
		case e := <-h.splitBrain:
			why := birth.MarkSplit(h.cfg.Dir, e.Peer, e.Addr)
			h.quarantineAll(why)
			h.fail(why)
			return
		case <-h.ctx.Done():
			return
		}
	}
}

// foreignAndReverted returns the unconnected members at whose address a node of another cluster
// answers, and those that say they are reverted.
func (h *Host) foreignAndReverted() (foreign, reverted []NodeID) {
	for _, p := range h.transport.Peers() {
		switch end := closeErrorOf(p.LastError); {
		case p.Connected || p.Addr == "":
		case end.Reason == quictransport.ReasonWrongCluster:
			foreign = append(foreign, p.ID)
		case end.Reason == quictransport.ReasonReverted && end.Remote:
			reverted = append(reverted, p.ID)
		}
	}
	return foreign, reverted
}

// closeErrorOf returns how a connection ended, or the zero value if err does not say.
func closeErrorOf(err error) quictransport.CloseError {
	if end, ok := errors.AsType[*quictransport.CloseError](err); ok {
		return *end
	}
	return quictransport.CloseError{}
}
