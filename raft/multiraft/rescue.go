package multiraft

import (
	"slices"

	"flotilla/raft"
	"flotilla/raft/wire"
)

// Rescue makes this node's replica of group id campaign once, with all survivors as its quorum. It
// is for a group whose majority is permanently lost. The survivors must include this node, and each
// must durably refuse the messages of all members that are not survivors. The call may have no
// effect, and must then be repeated; see raft.Core.Rescue.
//
// If the replica wins, command is the first command that its term commits. Unlike a proposal,
// command is not checked by GroupConfig.Vet. Rescue does not block, and GroupStatus shows the
// result.
func (e *Engine) Rescue(id wire.GroupID, survivors []wire.NodeID, command []byte) error {
	g, err := e.group(id)
	if err != nil {
		return err
	}
	survivors = slices.Clone(survivors)
	first := packOne(command)
	// Only the group's worker may use its Raft core, so the campaign is queued as a task for it.
	campaign := func(w *worker) {
		if !w.halted {
			w.withActiveCore(g, func(core *raft.Core) { core.Rescue(survivors, first) })
		}
	}
	if !g.w.inbox.enqueueTask(campaign) {
		return g.stoppedError()
	}
	return nil
}
