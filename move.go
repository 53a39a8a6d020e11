package flotilla

import (
	"context"

	"flotilla/catalog/birth"
	"flotilla/raft/wire"
)

// checkList checks the InitialCluster of a restart, and takes new addresses from it.
func (h *Host) checkList() (err error) {
	view := h.catalog.View()
	h.move, err = h.given().Move(view, birth.AuthorityOf(h.tls.Current()), h.store, h.cfg.Dir, h.cfg.Listen)
	for _, n := range view.Topology.Nodes {
		if addr := h.move.Addr(n); addr != n.Addr {
			h.log.Warn("the list gives a node a new address", "member", n.ID, "registered", n.Addr, "listed", addr)
		}
	}
	return err
}

// finishMove tells the cluster this node's new address, if it has one, and reports whether the node goes on.
func (h *Host) finishMove() bool {
	if err := h.move.Announce(h.life, h.meta); err != nil {
		if h.life.Err() == nil {
			h.fail(err)
		}
		return false
	}
	if err := h.move.Remember(); err != nil {
		h.log.Warn("the list of addresses could not be stored and will act again at the next start", "error", err)
	}
	return true
}

// catchUpElections is for how many election timeouts checkAddress is put off if the node does not catch up.
const catchUpElections = 5

// checkAddress warns if the node does not listen at its registered address. The address may have been replaced while the node
// was down, so it first tries to bring the catalog up to date.
func (h *Host) checkAddress() {
	self, _ := h.catalog.View().Topology.Find(h.identity.NodeID)
	if h.cfg.Advertise != "" || !birth.Elsewhere(h.cfg.Listen, h.move.Addr(self)) {
		return
	}
	ctx, cancel := context.WithTimeout(h.life, h.cfg.ElectionTimeout)
	defer cancel()
	_, _ = h.engine.Query(ctx, wire.MetadataGroup, nil) // if it fails, the catalog here is all there is to go by
	self, _ = h.catalog.View().Topology.Find(h.identity.NodeID)
	if h.life.Err() == nil && birth.Elsewhere(h.cfg.Listen, h.move.Addr(self)) {
		h.log.Warn("others dial this node where it does not listen", "listen", h.cfg.Listen, "registered", self.Addr,
			"next", "listen there; if the network leads from there to here, advertise the registered address; if the nodes have moved, give each the new list as its initial cluster")
	}
}
