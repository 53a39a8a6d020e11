package multiraft

import (
	"slices"

	"flotilla/raft"
	"flotilla/raft/wire"
)

// Rescue calls raft.Core.Rescue at this node's replica of group id, and has the same conditions. If
// the replica wins, command is the first that its term commits; it does not pass GroupConfig.Vet.
// Rescue does not block, and GroupStatus shows the result.
func (e *Engine) Rescue(id wire.GroupID, survivors []wire.NodeID, command []byte) error {
	g, err := e.group(id)
	if err != nil {
		return err
	}
	survivors, first := slices.Clone(survivors), packOne(command)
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
