package host

import (
	"context"
	"errors"

	"flotilla/catalog"
	"flotilla/internal/host/steward"
	"flotilla/quictransport"
	"flotilla/raft/wire"
)

// This file decides which peers and joiners this node admits.

// expectedGeneration returns the generation (data directory) with which a peer must connect, or 0
// for any. Normally that is the generation that the peer has registered. A listed node may not have
// registered yet. It must then keep the generation with which it bootstrapped the cluster, because
// that directory may have voted.
func (h *Host) expectedGeneration(id NodeID) wire.Generation {
	n, _ := h.View().Topology.Find(id)
	if n.State == catalog.NodeListed && !h.founding.isWaiting.Load() {
		return h.dir.Starts.Seen(id).Generation
	}
	return n.Generation
}

func (h *Host) registration(peer NodeID) wire.Registration {
	return h.View().Registration(peer)
}

// handleJoin answers a node that asks to join. The answer has the catalog's state, which includes
// this node's epoch.
func (h *Host) handleJoin(ctx context.Context, from quictransport.Joiner, request []byte) ([]byte, error) {
	if !h.Serving() && !h.waitsOnlyForMinLevel() {
		return nil, h.refuseJoin(from.Name.Node, request)
	}
	return h.steward.HandleJoin(ctx, from.Name.Node, request)
}

// refuseJoin answers a request to join while this node does not serve. If it is only without a
// quorum, the joiner's old directory may be the reason, and the status has to say so.
func (h *Host) refuseJoin(from NodeID, request []byte) error {
	if h.Provisional() && h.dir.Starts.Err() == nil {
		return h.steward.HandleJoinWithoutQuorum(from, request)
	}
	return &Error{Code: wire.CodeNoLeader, Detail: "this node does not serve yet: ask another one"}
}

// joinerLogBase returns the position at which a joining node's log of group 0 begins, given that
// the node gets view as its first catalog.
func (h *Host) joinerLogBase(view *catalog.View) (steward.Base, error) {
	// Read the membership after view was taken. A change of members takes effect before the machine
	// applies later entries, so this membership is at least as new as view. If it is newer, or is
	// in the middle of a change (Joint), it does not belong to the index view.Applied.
	s, _ := h.engine.GroupStatus(wire.MetadataGroup)
	if s.Members.Index > view.Applied || s.Members.Joint() {
		return steward.Base{}, errors.New("the members of group 0 are changing")
	}
	term, err := h.dir.Log.Term(wire.MetadataGroup, view.Applied)
	return steward.Base{Index: view.Applied, Term: term, Members: s.Members}, err
}
