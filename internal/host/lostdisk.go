package host

import (
	"context"

	"flotilla/internal/admin/ops"
	"flotilla/internal/host/recovery"
	"flotilla/raft/wire"
)

// This file is about the nodes that wait on an empty data directory, because the cluster needs
// their old one for a majority (DESIGN.md#empty-directories). The steward tells them to wait, and
// package recovery gives the old directory up.

// GiveUpDisks lets nodes join that wait on an empty data directory or on an older copy
// (Health.Waiting), and returns once they have.
func (h *Host) GiveUpDisks(ctx context.Context, nodes ...NodeID) error {
	if len(nodes) == 0 {
		return nil
	}
	if err := h.checkIsSurvivor(); err != nil {
		return err
	}
	_, err := recovery.Run(ctx, h, ops.LostNodes{Disks: nodes, WithQuorum: true})
	return err
}

// waitingNodes returns the value of Health.Waiting.
func (h *Host) waitingNodes() (ids []NodeID) {
	if h.isJoiningAgain() {
		return []NodeID{h.NodeID()}
	}
	for _, admission := range h.steward.Waiting() {
		ids = append(ids, admission.ID)
	}
	return ids
}

// storeGivenUp durably makes this node refuse the directories that a recovery has given up.
func (h *Host) storeGivenUp(directories []wire.Directory) error {
	if err := recovery.StoreGivenUp(h.cfg.Dir, h.dir.Identity.Generation, directories); err != nil {
		return err
	}
	h.transport.GiveUp(directories)
	h.log.Warn("a recovery has given up data directories, which are refused for good", "directories", directories)
	return nil
}
