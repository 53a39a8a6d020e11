package flotilla

import (
	"errors"
	"time"

	"flotilla/catalog/birth"
	"flotilla/quictransport"
)

// A node that bootstraps a cluster alone has nobody to ask whether it has lost the disk of an earlier one. It finds out when a member
// of that cluster dials it. Once the new cluster has a second node, such a caller is treated as stale and stops nothing.

// alone reports whether the cluster has never had another node.
func (h *Host) alone() bool { return len(h.catalog.View().Topology.Nodes) == 1 }

// detectSplitBrain passes e to watchSplitBrain if it shows an earlier cluster, and reports whether it does. A caller with another cluster id
// counts only until a newly bootstrapped node serves, because the old nodes also dial a node that was restored at its address.
func (h *Host) detectSplitBrain(e quictransport.Event) bool {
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

// watchSplitBrain lets the node register and serve, after Config.FoundingWait if that applies. It fails the node when an earlier cluster shows up.
func (h *Host) watchSplitBrain() {
	var waited <-chan time.Time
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

// foreignAndReverted returns the unconnected members at whose address a node of another cluster answers, and those that say they are reverted.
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
