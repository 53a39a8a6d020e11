package host

import (
	"cmp"
	"context"
	"errors"

	"flotilla/internal/admin/ops"
	"flotilla/internal/host/hooks"
	"flotilla/internal/host/recovery"
	"flotilla/raft/wire"
)

// This file is about the nodes that wait on an empty data directory, because the cluster needs
// their old one for a majority (ADR 0065). The steward tells them to wait, and package recovery
// gives the old directory up.

// GiveUpDisks lets nodes join that wait on an empty data directory or on an older copy
// (Health.Waiting), and returns once they have.
func (h *Host) GiveUpDisks(ctx context.Context, nodes ...NodeID) error {
	if len(nodes) == 0 {
		return nil
	}
	if h.isUndecided() || h.starts.Err() != nil {
		return &Error{Code: wire.CodeUnsafe, Detail: "the cluster does not accept this node's own directory: ask another node"}
	}
	_, err := recovery.Run(ctx, h, ops.LostNodes{Disks: nodes, WithQuorum: true})
	return err
}

// waitingNodes returns the value of Health.Waiting.
func (h *Host) waitingNodes() (ids []NodeID) {
	if h.isUndecided() && h.lostDisk.Load() {
		return []NodeID{h.identity.NodeID}
	}
	for _, admission := range h.steward.Waiting() {
		ids = append(ids, admission.ID)
	}
	return ids
}

// startEmptyCaution goes with the advice to restart a waiting node on its real directory. That
// directory may not know the label.
const startEmptyCaution = "remove --start-empty before you mount another volume, or its data is set aside too"

// noteJoinError logs why a member has not admitted this node. If the member has answered, it also
// keeps that answer for those who ask why the node is not ready.
func (h *Host) noteJoinError(addr string, err error) {
	attrs := []any{"member", addr, "error", err}
	if h.cfg.StartEmpty != "" {
		attrs = append(attrs, "next", startEmptyCaution)
	}
	h.log.Warn("not admitted to the cluster yet", attrs...)
	refusal, answered := errors.AsType[*Error](err)
	// A member that does not serve, such as another empty node, has no reason to give.
	if !answered || refusal.Code == wire.CodeNoLeader {
		return
	}
	if h.cfg.StartEmpty != "" {
		cautioned := *refusal
		cautioned.Detail = startEmptyCaution + "; " + refusal.Detail
		refusal = &cautioned
	}
	h.joinRefusal.Store(refusal)
	if h.transport == nil && h.cfg.JoinRefused != nil { // Open has not returned
		h.cfg.JoinRefused(hooks.JoinRefusal{
			Node:    h.cfg.NodeID,
			Cluster: h.cfg.Cluster,
			Addr:    cmp.Or(h.cfg.Advertise, h.dialledAddr()),
			TLS:     h.tls,
			Err:     refusal,
		})
	}
}

// refuseJoin answers a request to join while this node does not serve. If it is only without a
// quorum, the joiner's old directory may be the reason, and the status has to say so.
func (h *Host) refuseJoin(from NodeID, request []byte) error {
	if h.Provisional() && h.starts.Err() == nil {
		return h.steward.HandleJoinWithoutQuorum(from, request)
	}
	return &Error{Code: wire.CodeNoLeader, Detail: "this node does not serve yet: ask another one"}
}

// storeGivenUp durably makes this node refuse the directories that a recovery has given up.
func (h *Host) storeGivenUp(directories []wire.Directory) error {
	if err := recovery.StoreGivenUp(h.cfg.Dir, h.identity.Generation, directories); err != nil {
		return err
	}
	h.transport.GiveUp(directories)
	h.log.Warn("a recovery has given up data directories, which are refused for good", "directories", directories)
	return nil
}
