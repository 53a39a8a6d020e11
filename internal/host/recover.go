package host

import (
	"context"

	"flotilla/internal/admin/ops"
	"flotilla/internal/host/recovery"
	"flotilla/raft/wire"
)

// Recover gives up the lost nodes and disks, and recovers all groups from their survivors.
func (h *Host) Recover(ctx context.Context, nodes, disks []NodeID) (recovery.Outcome, error) {
	if err := h.checkIsSurvivor(); err != nil {
		return recovery.Outcome{}, err
	}
	// The steps repeat whatever fails, so they must end with the node.
	ctx, cancel := h.whileRunning(ctx)
	defer cancel()

	program := recovery.Program{At: h, CatchUp: h.meta.CatchUp, HasKeyspaces: h.cfg.Keyspaces != nil}
	return program.Recover(ctx, ops.LostNodes{Nodes: nodes, Disks: disks})
}

// checkIsSurvivor returns an error if this node must not direct a recovery.
func (h *Host) checkIsSurvivor() error {
	if h.isUndecided() || h.dir.Starts.Err() != nil {
		return &Error{Code: wire.CodeUnsafe, Detail: "the cluster does not accept this node's data directory: " +
			"ask another node"}
	}
	return nil
}
