package flotilla

import (
	"context"
	"slices"
	"time"

	"flotilla/catalog"
	"flotilla/internal/pause"
)

// zoneElections is after how many election timeouts a node says that its zone is not registered yet. One attempt may take as long.
const zoneElections = 10

// registerZone tells the cluster Config.Zone. It keeps trying, because in a rolling upgrade that is refused until the last node has its turn.
func (h *Host) registerZone() {
	patience := zoneElections * h.cfg.ElectionTimeout
	began, warned := time.Now(), false
	for rest := h.cfg.Heartbeat; ; rest = min(2*rest, patience) {
		ctx, cancel := context.WithTimeout(h.life, patience)
		err := h.steward.RegisterZone(ctx, h.cfg.Zone)
		if cancel(); err == nil || pause.For(h.life, rest) != nil {
			return
		}
		if !warned && time.Since(began) > patience {
			warned = true
			h.log.Warn("the cluster does not know this node's zone yet", "zone", h.cfg.Zone, "error", err)
		}
	}
}

// nearFirst sorts the nodes of this node's zone to the front of ids, and keeps the order otherwise.
func (h *Host) nearFirst(v *catalog.View, ids []NodeID) []NodeID {
	if h.cfg.Zone == "" {
		return ids
	}
	distance := func(id NodeID) int {
		if n, _ := v.Topology.Find(id); n.Zone == h.cfg.Zone {
			return 0
		}
		return 1
	}
	slices.SortStableFunc(ids, func(a, b NodeID) int { return distance(a) - distance(b) })
	return ids
}

// logOverdue is steward.Config.Overdue.
func (h *Host) logOverdue(id NodeID) {
	h.log.Warn("a node has been down for replace-after: its replicas grow again elsewhere, unless status says why not", "node", id,
		"replace_after", h.catalog.View().ReplaceAfter())
}

// logPlacing logs the changes of the cluster's settings and of zones, which explain the moves that follow.
func (h *Host) logPlacing(before, now *catalog.View) {
	if w := now.Wishes(); !w.Equal(before.Wishes()) {
		h.log.Info("the cluster's settings have changed", "replication", now.Replication(), "leader_zones", w.LeaderZones,
			"replace_after", now.ReplaceAfter(), "maintenance", w.Maintenance)
	}
	for _, n := range now.Topology.Nodes {
		if was, _ := before.Topology.Find(n.ID); was.Zone != n.Zone {
			h.log.Info("a node's zone has changed", "node", n.ID, "zone", n.Zone)
		}
	}
}
