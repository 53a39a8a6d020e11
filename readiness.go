package flotilla

import (
	"slices"
	"sync/atomic"
	"time"

	"flotilla/catalog"
)

// remindEvery is how often the log repeats which groups keep a node from being ready.
const remindEvery = 30 * time.Second

// readiness tells serving from being ready. A node serves once it has caught up with group 0. It is ready once its lost replicas
// vote again too, because operators take "ready" as permission to stop the next node.
//
// Nothing of it is stored. The catalog shows which votes are missing, also after a restart.
type readiness struct {
	// missing are the groups that lack this node's vote. The pointer is nil until the node serves.
	missing atomic.Pointer[[]GroupID]
}

func (r *readiness) serves() bool { return r.missing.Load() != nil }

// run lets h serve, closes h.ready when no vote is missing, and keeps r up to date until h closes.
func (r *readiness) run(h *Host) {
	look := time.NewTicker(h.cfg.Heartbeat)
	defer look.Stop()
	ready, reminded := false, time.Now()
	var held map[GroupID]bool
	for {
		var missing []GroupID
		missing, held = missingVotes(h.catalog.View(), h.engine.GroupStatus, func(g GroupID) bool { return !ready || held[g] })
		r.missing.Store(&missing)
		switch {
		case len(missing) == 0:
			reminded = time.Now()
			if !ready && h.Serving() {
				ready = true
				close(h.ready)
				look.Reset(h.cfg.ElectionTimeout)
			}
		case time.Since(reminded) >= remindEvery:
			reminded = time.Now()
			h.log.Warn("not ready: replicas on this node do not vote yet", "groups", len(missing), "first", missing[0],
				"next", "keep the other nodes running; a group needs a leader to take a replica back")
		}
		select {
		case <-look.C:
		case <-h.life.Done():
			return
		}
	}
}

// missingVotes returns the groups that lack the vote of view's node, and the groups in which the node holds or owes a vote. A vote is
// missing only if owed says so. A running node owes only votes that it held: when a dead node is removed, all others get new replicas at
// once, and they must not all turn unready.
func missingVotes(view *catalog.Snapshot, local func(GroupID) (GroupStatus, bool), owed func(GroupID) bool) (missing []GroupID, held map[GroupID]bool) {
	held = map[GroupID]bool{}
	for g := range view.Live() {
		replica, _ := local(g.ID)
		switch {
		case !lacksVote(view, g, &replica):
			held[g.ID] = g.Members.IsVoter(view.Identity.NodeID)
		case owed(g.ID):
			missing, held[g.ID] = append(missing, g.ID), true
		}
	}
	return missing, held
}

// lacksVote reports whether g is a vote short until the replica on view's node has been made and has caught up.
// If the node has no replica, replica is the zero value.
func lacksVote(view *catalog.Snapshot, g *catalog.Group, replica *GroupStatus) bool {
	self := view.Identity.NodeID
	votes := g.Members.IsVoter(self)
	switch {
	case votes && slices.Contains(g.Lost, self):
		return true
	case !slices.Contains(g.Voters, self):
		return false
	case replica.Err != nil && !damaged(replica.Err):
		return false // its machine failed, and waiting does not mend that
	case !votes:
		// A replica that only moves here is not missed: the voter that it replaces stays until it votes.
		intact := slices.DeleteFunc(slices.Clone(g.Members.Voters), func(n NodeID) bool { return slices.Contains(g.Lost, n) })
		return len(intact) < len(g.Voters)
	case replica.Err != nil:
		return view.DecidesWithout(g, self, func(NodeID) bool { return true }) // otherwise it is never made anew
	}
	// A new replica replays old memberships, so its own word counts only from the index at which it was added.
	since := g.SinceOf(self)
	return since != 0 && (replica.Applied < since || !replica.Members.IsVoter(self))
}
