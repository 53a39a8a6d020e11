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
// command is not checked by GroupConfig.Vet. If it is empty, the state machine gets no command.
// Rescue does not block, and GroupStatus shows the result.
func (e *Engine) Rescue(id wire.GroupID, survivors []wire.NodeID, command []byte) error {
	return e.RescueIf(id, survivors, command, func(raft.Status) bool { return true })
}

// RescueIf is like Rescue, but does nothing unless isDue accepts the replica's state. The replica
// takes no other step between that check and its campaign, so the group cannot have gone on in
// between. isDue runs on the group's worker, and must not block.
func (e *Engine) RescueIf(
	id wire.GroupID,
	survivors []wire.NodeID,
	command []byte,
	isDue func(raft.Status) bool,
) error {
	g, err := e.group(id)
	if err != nil {
		return err
	}
	survivors = slices.Clone(survivors)
	var first []byte
	if len(command) > 0 {
		first = packOne(command)
	}
	rescueIfDue := func(core *raft.Core) {
		if isDue(core.Status()) {
			core.Rescue(survivors, first)
		}
	}
	// Only the group's worker may use its Raft core, so the campaign is queued as a task for it.
	campaign := func(w *worker) {
		if !w.halted {
			w.withActiveCore(g, rescueIfDue)
		}
	}
	if !g.w.inbox.enqueueTask(campaign) {
		return g.stoppedError()
	}
	return nil
}
