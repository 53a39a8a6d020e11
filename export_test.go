package flotilla

import (
	"bytes"
	"context"

	"flotilla/catalog"
	"flotilla/raft/wire"
)

// SetCatalogSpace has free tell the catalog how many bytes the disk has left.
func SetCatalogSpace(c *Config, free func(dir string) (int64, error)) { c.catalogSpace = free }

// MakeSnapshot has a snapshot of group id made here.
func (h *Host) MakeSnapshot(ctx context.Context, id GroupID) (wire.Snapshot, error) {
	return h.engine.MakeSnapshot(ctx, id)
}

// RestoreMetadata has the machine of group 0 take over s as of index at. Nothing else must happen in the group meanwhile.
func (h *Host) RestoreMetadata(at Index, s *catalog.View) error {
	var state bytes.Buffer
	if _, err := s.WriteState(&state); err != nil {
		return err
	}
	return h.meta.Restore(at, &state)
}

// ScrubPass reads all files of this node once.
func (h *Host) ScrubPass(ctx context.Context) { h.scrub.Pass(ctx) }

// CreateReplica does what the steward does for a missing replica.
func (h *Host) CreateReplica(ctx context.Context, id GroupID) error {
	g, _ := h.View().FindGroup(id)
	return stewardHost{h}.Create(ctx, &g)
}

// ResetKey returns the secret of the node's stateless resets.
func (h *Host) ResetKey() ([32]byte, error) { return h.resetKey() }

// Quarantine takes a replica out of service for a cause that the node does not mend, such as a command that it does not know.
func (h *Host) Quarantine(id GroupID, cause error) { h.quarantine(id, cause) }

// Stateless reports whether the steward is told that the replica of group id waits for the state of a peer.
func (h *Host) Stateless(id GroupID) bool {
	r, _ := stewardHost{h}.Replica(id)
	return r.Stateless
}

// Unlent reports whether the node remembers that no peer has lent the state of group id.
func (h *Host) Unlent(id GroupID) bool { return h.loans.isUnlent(id) }
