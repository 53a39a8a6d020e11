package flotilla

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"time"

	"flotilla/catalog"
	"flotilla/catalog/birth"
	"flotilla/catalog/starts"
	"flotilla/quictransport"
	"flotilla/raft/wire"
)

// A node that is born from a list cannot tell a new cluster from an old one whose disk it has lost. Two such nodes of three would be
// a majority, and found a second cluster over the first. So a newborn node takes no part in elections until every listed node has
// accepted it once. A node of an old cluster refuses it for its generation, and it joins instead.

// foundingReminder is how often a newborn node logs which nodes it waits for.
const foundingReminder = 5 * time.Second

// foundingGate keeps Raft messages from the engine while the node waits for listed nodes.
type foundingGate struct {
	quictransport.Handler
	host *Host
}

func (g foundingGate) HandleMessages(from NodeID, msgs []wire.Message) {
	if !g.host.founding.Load() {
		g.Handler.HandleMessages(from, msgs)
	}
}

// newborn reports whether the node has never taken part in group 0.
func (h *Host) newborn() bool {
	meta, _ := h.store.State(wire.MetadataGroup)
	return meta.Err == nil && meta.HardState.Term == 0 && h.catalog.View().Applied == 0
}

// unmet returns the listed nodes that have never been connected to this one.
func (h *Host) unmet() (ids []NodeID) {
	for _, n := range h.catalog.View().Topology.Nodes {
		if n.ID != h.identity.NodeID && h.starts.Seen(n.ID).Generation == 0 {
			ids = append(ids, n.ID)
		}
	}
	return ids
}

// awaitFounders opens the foundingGate once the generation of every listed node is on this disk.
func (h *Host) awaitFounders() {
	look, remind := time.NewTicker(h.cfg.Heartbeat/4), time.NewTicker(foundingReminder)
	defer look.Stop()
	defer remind.Stop()
	for len(h.unmet()) > 0 || h.starts.Save() != nil {
		select {
		case <-look.C:
		case <-remind.C:
			h.log.Warn("the first start waits for every node of the initial cluster", "missing", h.unmet(),
				"next", "start them with the same list; to enter a cluster that has run before, join it instead")
		case <-h.life.Done():
			return
		}
	}
	h.founding.Store(false)
}

// expectedGeneration returns the data directory with which a peer must come, 0 for any. Until a listed node has registered, it is
// the one that the cluster was founded with: that one may have voted.
func (h *Host) expectedGeneration(id NodeID) wire.Generation {
	n, _ := h.catalog.View().Topology.Find(id)
	if n.State == catalog.NodeListed && !h.founding.Load() {
		return h.starts.Seen(id).Generation
	}
	return n.Generation
}

// undoBirth lets a directory join if it was born from a list and has never taken part. It replaces the catalog by an empty one.
// That is the state which a crash during a first start leaves, and joining drops the untouched logs.
func (h *Host) undoBirth(ctx context.Context) error {
	if len(h.cfg.Join) == 0 || !h.catalog.View().Born || !h.newborn() {
		return nil
	}
	if !birth.Untouched(h.store) { // a group with a single voter needs no other founder
		h.log.Warn("join is ignored: this directory was born from a list and may hold writes", "next", "to join, use an empty directory")
		return nil
	}
	h.log.Warn("this directory never took part in the cluster that it was born for: it starts over and joins")
	if err := os.Remove(h.catalogPath()); err != nil {
		return err
	}
	old := h.catalog
	if err := h.openCatalog(ctx); err != nil {
		h.catalog = old // for Open to close
		return err
	}
	h.identity = catalog.Identity{}
	return errors.Join(old.Close(), os.RemoveAll(filepath.Join(h.cfg.Dir, starts.FileName)))
}
