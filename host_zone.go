package flotilla

import (
	"context"
	"slices"
	"time"

	"flotilla/catalog"
	"flotilla/internal/util/syncutil"
)

// zoneElections is the timeout of one attempt to register the zone, in election timeouts. It is
// also how long the node keeps trying before it logs a warning.
const zoneElections = 10

// registerZone records Config.Zone in the catalog. It keeps trying, because during a rolling
// upgrade a zone is refused until the last node is upgraded.
func (h *Host) registerZone() {
	timeout := zoneElections * h.cfg.ElectionTimeout
	began, warned := time.Now(), false
	for backoff := h.cfg.Heartbeat; ; backoff = min(2*backoff, timeout) {
		ctx, cancel := context.WithTimeout(h.ctx, timeout)
		err := h.steward.RegisterZone(ctx, h.cfg.Zone)
		cancel()
		if err == nil || syncutil.Sleep(h.ctx, backoff) != nil {
			return
		}
		if !warned && time.Since(began) > timeout {
			warned = true
			h.log.Warn("the cluster does not know this node's zone yet", "zone", h.cfg.Zone, "error", err)
		}
	}
}

// nearFirst sorts the nodes of this node's zone to the front of ids, and keeps the order otherwise.
func nearFirst(v *catalog.View, ids []NodeID) []NodeID {
	self, _ := v.Topology.Find(v.Identity.NodeID)
	if self.Zone == "" {
		return ids
	}
	distance := func(id NodeID) int {
		if n, _ := v.Topology.Find(id); n.Zone == self.Zone {
			return 0
		}
		return 1
	}
	slices.SortStableFunc(ids, func(a, b NodeID) int { return distance(a) - distance(b) })
	return ids
}
