package flotilla

import "flotilla/catalog/birth"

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
