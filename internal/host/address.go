package host

import (
	"context"
	"time"

	"flotilla/internal/host/bootstrap"
	"flotilla/internal/host/cluster/catalogsync"
	"flotilla/internal/util/backoff"
	"flotilla/internal/util/syncutil"
)

// This file registers the node's address and zone with the cluster.

// catchUpElections is how long a starting node waits to catch up with group 0 before it calls
// checkAddress anyway, in election timeouts.
const catchUpElections = 5

// checkAddress warns if the node does not listen at its registered address. The address may have
// been replaced while the node was down, so it first tries to bring the catalog up to date.
func (h *Host) checkAddress() {
	self, _ := h.View().Topology.Find(h.NodeID())
	if h.cfg.Advertise != "" || !bootstrap.Elsewhere(h.cfg.Listen, h.dir.AddrChange.Addr(self)) {
		return
	}

	ctx, cancel := context.WithTimeout(h.ctx, h.cfg.ElectionTimeout)
	defer cancel()
	_ = h.CatchUp(ctx, catalogsync.Strict) // if it fails, the catalog here is the best there is
	self, _ = h.View().Topology.Find(h.NodeID())
	if h.ctx.Err() == nil && bootstrap.Elsewhere(h.cfg.Listen, h.dir.AddrChange.Addr(self)) {
		h.log.Warn(
			"this node does not listen on its registered address",
			"listen", h.cfg.Listen,
			"registered", self.Addr,
			"next",
			"listen there; if that address is forwarded to this node, advertise the registered address; if the nodes have moved, "+
				"give each the new list as its initial cluster",
		)
	}
}

// zoneElections is the timeout of one attempt to register the zone, in election timeouts. It is
// also how long the node keeps trying before it logs a warning.
const zoneElections = 10

// registerZone records Config.Zone in the catalog. It keeps trying, because group 0 may be without
// a leader for a while.
func (h *Host) registerZone() {
	timeout := zoneElections * h.cfg.ElectionTimeout
	began, warned := time.Now(), false
	delays := backoff.New(h.cfg.Heartbeat, timeout)
	for {
		ctx, cancel := context.WithTimeout(h.ctx, timeout)
		err := h.steward.RegisterZone(ctx, h.cfg.Zone)
		cancel()
		if err == nil || syncutil.Sleep(h.ctx, delays.Next()) != nil {
			return
		}
		if !warned && time.Since(began) > timeout {
			warned = true
			h.log.Warn("the cluster does not know this node's zone yet", "zone", h.cfg.Zone, "error", err)
		}
	}
}
