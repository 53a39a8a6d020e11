package multiraft

import (
	"slices"

	"flotilla/raft"
	"flotilla/raft/wire"
)

// Rescue seeks a leader among the survivors of a group whose majority is permanently lost. It calls
// raft.Core.Rescue at this node's replica of group id, and has the same conditions. If the replica
// wins, command is the first that its term commits; it is not checked by GroupConfig.Vet. Rescue
// does not block, and GroupStatus shows the result.
func (e *Engine) Rescue(id wire.GroupID, survivors []wire.NodeID, command []byte) error {
	g, err := e.group(id)
	if err != nil {
		return err
	}
	survivors = slices.Clone(survivors)
	first := packOne(command)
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
