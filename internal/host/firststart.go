package host

import (
	"context"
	"fmt"
	"time"

	"flotilla/internal/util/phrase"
	"flotilla/raft/wire"
)

// This file takes a node that has bootstrapped a cluster through its first start: it waits for the
// other founders (awaitInitialMembers). If one of them knows the node by another data directory, it
// joins that cluster instead (wiped.go). Package datadir has settled the node's identity by then.

// A node that bootstraps from a list cannot tell whether the cluster is new, or is an old one in
// which this node has lost its disk. Two such nodes of three would be a majority, and would
// bootstrap a second cluster over the first. So a newly bootstrapped node takes no part in
// elections until every listed node has accepted its connection once. h.founding.isWaiting is set
// during that wait. A node of an old cluster knows another generation for this node, and refuses
// it. This node then joins that cluster instead.

// bootstrapReminder is how often a newly bootstrapped node logs which nodes it waits for.
const bootstrapReminder = 5 * time.Second

// firstStartAdvice is the advice for nodes that have bootstrapped with different lists or CAs. The
// cluster's id is derived from both, so such nodes refuse each other.
const firstStartAdvice = "if one was wrong and the cluster has never served, correct it, remove the file member-ID " +
	"beside that node's certificate, and start the node with --start-empty ID:LABEL"

// whyForeign says why listed nodes refuse this newly bootstrapped one as a node of another cluster.
// It returns "" if none does. A founder that has lost its disk meets that refusal after a rotation
// of the CA, and cannot tell it from a mistake in the list.
func (h *Host) whyForeign() string {
	foreign, _ := h.foreignAndReverted()
	if len(foreign) == 0 {
		return ""
	}
	return fmt.Sprintf("the cluster of %s was founded with another list or CA: "+
		"if this node has lost its disk and the CA has been rotated, replace its initial cluster by --join",
		phrase.Nodes(foreign).Long)
}

// HandleMessages passes Raft messages from the transport to the engine. It drops them in two cases:
//   - The node is newly bootstrapped, and waits for the listed nodes.
//   - The process was paused for long, and has not yet asked its peers whether it is still a member
//     (membershipInDoubt).
//
// membershipInDoubt is also true after a restart, before the replicas have started. Those messages
// are passed on, because the engine does not run yet and only queues them.
func (in inbound) HandleMessages(from NodeID, msgs []wire.Message) {
	if h := in.host; !h.founding.isWaiting.Load() && !(h.hasStartedReplicas() && h.membershipInDoubt()) {
		in.Engine.HandleMessages(from, h.withoutHeldReads(msgs))
	}
}

// awaitInitialMembers waits until the node has founded its cluster, or has joined the one that it
// belonged to before it lost its disk. It then lets Raft messages in.
func (h *Host) awaitInitialMembers() {
	ctx, cancel := context.WithCancel(h.ctx)
	defer cancel()
	defer context.AfterFunc(h.failCtx, cancel)()

	var err error
	if refused := h.meetInitialMembers(ctx); refused {
		err = h.joinAfterLostDisk(ctx)
	}
	switch {
	case ctx.Err() != nil:
	case err != nil:
		h.abandonDirectory(err)
	default:
		h.dir.NoteMembership()
		h.founding.isWaiting.Store(false)
		close(h.founding.decided)
	}
}

// meetInitialMembers waits until every listed node has connected and its generation is saved on
// this disk, until one of them has refused this node's data directory, or until ctx ends. A node
// that has bootstrapped alone listens for an earlier cluster instead. For one that has been a
// member with another directory, only a refusal ends the wait.
func (h *Host) meetInitialMembers(ctx context.Context) (refused bool) {
	poll := time.NewTicker(h.cfg.Heartbeat / 4)
	remind := time.NewTicker(bootstrapReminder)
	defer poll.Stop()
	defer remind.Stop()

	for len(h.dir.NeverConnected()) > 0 || h.listensForEarlierCluster() || h.dir.WasMemberElsewhere() || h.dir.Starts.Save() != nil {
		select {
		case <-poll.C:
		case <-remind.C:
			h.remindOfFirstStart()
		case <-h.founding.knownByOtherDisk:
			return true
		case <-ctx.Done():
			return false
		}
	}
	return false
}

// remindOfFirstStart logs what an undecided node waits for.
func (h *Host) remindOfFirstStart() {
	if why := h.whyNotFounded(); why != "" {
		h.alertLog.Error("this node founds no cluster, because " + why)
	}
	if why := h.whyForeign(); why != "" {
		h.log.Warn(why)
	}
	if missing := h.dir.NeverConnected(); len(missing) > 0 {
		h.log.Warn("the first start waits for every node of the initial cluster", "missing", missing,
			"next",
			"start them with the same list and CA, and let UDP through the firewall; "+firstStartAdvice+
				"; to enter a cluster that has run before, join it instead")
	}
}
