package flotilla

import (
	"context"

	"flotilla/internal/host"
)

// WhileLeader runs a job for each group of a kind that this node leads, including the groups that
// are created later. The kind "" is that of Config.NewMachine. Group 0 gets no job, nor does a
// group whose import has not ended.
//
// It calls work in a new goroutine each time that this node becomes a group's leader, and cancels
// work's context once the node learns that it has lost the leadership or that the group is deleted.
// work is called once for each term, so it usually loops until its context ends. On one node, the
// calls for one group do not overlap.
//
// WhileLeader returns when ctx ends, or the node stops or fails, and only after all calls of work
// have returned. It wakes no group, and has no goroutine for a group that another node leads.
//
// Like Group.WhileLeader, this is not a lock: two nodes can briefly run the job of one group.
func (h *Host) WhileLeader(ctx context.Context, kind string, work func(context.Context, *Group)) {
	h.impl().WhileLeader(ctx, kind, func(ctx context.Context, g *host.Group) { work(ctx, (*Group)(g)) })
}
