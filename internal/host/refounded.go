package host

import (
	"fmt"
	"time"

	"flotilla/internal/host/bootstrap"
	"flotilla/quictransport"
)

// This file handles a cluster that was founded again while the first one still exists
// (DESIGN.md#the-founding-mark).
//
// That happens when all founders start without their data directories, as when their volumes are
// not mounted. They have nobody to ask, and find out only when they meet a node with a directory of
// the first cluster. The nodes of the second cluster then stop, and keep their files. The node of
// the first cluster waits for its peers, so that cluster goes on once their volumes are back.

// refoundedAge is how long after its founding a cluster stops for a node of an earlier one. An
// older cluster was founded again on purpose, and an old disk that turns up must not end it.
const refoundedAge = 7 * 24 * time.Hour

// alone reports whether the cluster has never had another node.
func (h *Host) alone() bool { return len(h.View().Topology.Nodes) == 1 }

// detectSplitBrain reports whether the transport's event e is a sign of an earlier cluster. If so,
// it also passes e to watchSplitBrain.
func (h *Host) detectSplitBrain(e quictransport.Event) bool {
	if !h.isSignOfEarlierCluster(e) {
		return false
	}
	// Do not block if the channel cannot take e. One sign is enough to stop the node.
	select {
	case h.founding.earlierClusterSigns <- e:
	default:
	}
	return true
}

// isSignOfEarlierCluster reports whether e shows that this node has met a member of an earlier
// cluster, for which it must stop.
func (h *Host) isSignOfEarlierCluster(e quictransport.Event) bool {
	end := closeErrorOf(e.Err)
	if !h.alone() {
		foundedAt := time.Unix(0, int64(h.View().Founded()))
		return time.Since(foundedAt) < refoundedAge && peerWasFoundedEarlier(end)
	}

	switch end.Reason {
	case quictransport.ReasonWrongCluster:
		// A caller with another cluster id counts only while a newly bootstrapped node has not
		// served yet. After a restore from a backup, the nodes of the old cluster may dial the
		// restored node too, and must not stop it.
		return h.dir.HasBootstrapped && !h.hasServed()
	case quictransport.ReasonGeneration, quictransport.ReasonFoundedEarlier, quictransport.ReasonFoundedLater:
		// This node has never had a peer. So a caller that has another data directory on record for
		// it always counts, whatever the clocks have said.
		return end.Remote
	}
	return false
}

// peerWasFoundedEarlier reports whether a connection has ended because the peer's cluster was
// founded before this node's. Either side may have noticed that first.
func peerWasFoundedEarlier(end quictransport.CloseError) bool {
	if end.Remote {
		return end.Reason == quictransport.ReasonFoundedLater
	}
	return end.Reason == quictransport.ReasonFoundedEarlier
}

// isOfAnotherFounding reports whether a connection has ended because the two nodes belong to
// different foundings.
func isOfAnotherFounding(end quictransport.CloseError) bool {
	return end.Reason == quictransport.ReasonFoundedEarlier || end.Reason == quictransport.ReasonFoundedLater
}

// noteLaterCluster tells the operator if e shows that the peer has founded the cluster again.
func (h *Host) noteLaterCluster(e quictransport.Event) {
	end := closeErrorOf(e.Err)
	if !isOfAnotherFounding(end) || peerWasFoundedEarlier(end) {
		return
	}
	h.alertLog.Error(fmt.Sprintf("node %d runs from a data directory on which this cluster was founded a second time", e.Peer),
		"next", "mount its volume or correct its data directory, and start it again; "+
			"if the second cluster is the one to keep, start this node with --start-empty ID:LABEL, which sets its data aside")
}

// watchSplitBrain waits for a sign of an earlier cluster. It then records that in the data
// directory, and fails the node.
func (h *Host) watchSplitBrain() {
	select {
	case e := <-h.founding.earlierClusterSigns:
		why := bootstrap.MarkSplit(h.cfg.Dir, e.Peer, e.Addr)
		h.quarantineAll(why)
		h.fail(why)
	case <-h.ctx.Done():
	}
}
