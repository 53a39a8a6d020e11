package catalog

import (
	"slices"

	"flotilla/epoch"
	"flotilla/internal/format/level"
	"flotilla/internal/sys/crashpoint"
	"flotilla/raft/wire"
)

// Recovery records the occasions on which group 0 permanently lost a majority of its voters, and
// the surviving nodes went on without them (internal/host/recovery/DESIGN.md#recovering-group-0).
//
// The lost nodes were a majority, so they may have committed changes that no survivor has seen: new
// groups, new routes, or a higher epoch. A lost node may also come back. The command Recover
// therefore does three things:
//
//   - It removes the lost nodes and lists them in Gone, so that every node refuses them.
//   - It moves each counter far beyond any value that they can have used, so that no number gets
//     two meanings. The counters are the epoch, the versions of topology and routing, and the next
//     group id.
//   - It records a Fork, which says where the two histories have parted.
//
// If there has never been a recovery, all fields are zero except perhaps Gone, which ShutOut
// also sets, and Forks, to which a restore also adds.
type Recovery struct {
	// Index is the log index of the Recover command that began the last recovery. A recovery that
	// is interrupted and repeated has more than one such command.
	Index wire.Index
	// Epoch is the epoch that the command at Index has set. The lost nodes know only lower epochs.
	Epoch epoch.Epoch `max:"number"`
	// FirstFree is the lowest id that a new group can get.
	FirstFree wire.GroupID `max:"spent"`
	// Gone are the lost nodes of all recoveries, sorted. Every node refuses them, even if one comes
	// back with a disk that is newer than the recovery.
	Gone []wire.NodeID
	// Forks has one element for each Recover command and each restore, oldest first.
	Forks []Fork
}

// Fork says where the history of the lost nodes may differ from that of the survivors.
type Fork struct {
	// Epoch is the epoch of the recovery. It is 0 for a restore of the whole cluster, and for a
	// recovery in a cluster from which this cluster was restored.
	Epoch epoch.Epoch `max:"number"`
	// Shared is the last index of group 0 that is certain to be in both histories.
	Shared wire.Index
	// The group ids in [FirstSkipped, FirstFree) were skipped, because the lost nodes may have
	// given them to groups that the survivors' catalog does not know. Such groups count as unknown
	// and never as deleted, so no node removes their files.
	FirstSkipped, FirstFree wire.GroupID `max:"spent"`
}

func (r *Recovery) equal(o *Recovery) bool {
	return r.Index == o.Index &&
		r.Epoch == o.Epoch &&
		r.FirstFree == o.FirstFree &&
		slices.Equal(r.Gone, o.Gone) &&
		slices.Equal(r.Forks, o.Forks)
}

// skippedByRecovery reports whether id is in a range that a recovery or a restore has skipped. That
// does not prove that there is no such group, because one may have been created with that explicit
// id.
func (s *View) skippedByRecovery(id wire.GroupID) bool { return anySkips(s.Recovery().Forks, id) }

func anySkips(forks []Fork, id wire.GroupID) bool {
	return slices.ContainsFunc(forks, func(f Fork) bool { return f.skips(id) })
}

func (f Fork) skips(id wire.GroupID) bool { return f.FirstSkipped <= id && id < f.FirstFree }

// Recovery returns the record of the recoveries.
func (s *View) Recovery() Recovery {
	if i, found := s.searchGroup(wire.MetadataGroup); found {
		return s.Groups[i].Recovery
	}
	return Recovery{}
}

// Recover is the first command after group 0 has lost its majority permanently. It removes the lost
// nodes, which are listed in Gone, and moves each counter far beyond what those nodes can have
// used. Result.Value is the new epoch.
//
// It also takes the cluster to upgrade level 4 (level.Numbered), because the usual command for that
// cannot be committed without a majority. So every survivor must run a version that knows
// that level.
type Recover struct {
	Gone []wire.NodeID
	// Observed is the highest epoch that a survivor has heard of.
	Observed epoch.Epoch `max:"spent"`
	// Unknown lists the groups of which a survivor has a replica, but that are not in its catalog.
	// They were created by commands that were lost with the nodes.
	Unknown []wire.GroupID
	// Applied is the highest index of group 0 that a survivor has applied, and becomes Fork.Shared.
	// The recovery also keeps the entries after it, but they do not count as shared. They may be
	// from a deposed leader, and the lost nodes may have committed others in their place.
	Applied wire.Index
}

// Append implements Change.
func (c Recover) Append(dst []byte) []byte { return appendChange(dst, kindRecover, &c) }

func (c Recover) apply(s *pendingView, term wire.Term) Result {
	// The command repeats an interrupted recovery if there has been a recovery before, and all
	// nodes in c.Gone are removed already. From level 8 on, a recovery that gives up only disks
	// names no node, and always counts as a new one.
	recoveredBefore := s.Recovery().Index != 0
	removedAny := c.removeGone(s, term)
	repeated := recoveredBefore && !removedAny && len(c.Gone) > 0

	// Move the counters beyond any value that the lost nodes can have reached.
	s.setLevel(max(s.Level(), level.Numbered))
	s.Epoch = max(s.Epoch+recoveryEpochJump, c.Observed+1)
	s.Topology.Version += recoveryTopologyJump
	s.Routing.Version += recoveryRoutingJump
	s.Tokens = nil // the join tokens, any of which a lost change may have used up

	meta, _ := s.FindGroup(wire.MetadataGroup)
	recovery := &meta.Recovery
	nextID := s.NextGroupID()
	// A repetition keeps the index and the epoch of the first attempt, because that is where the
	// histories parted.
	if !repeated {
		recovery.Index, recovery.Epoch = s.index, s.Epoch
	}

	// Skip the group ids that the lost nodes may have given out.
	highest := max(nextID, c.highestUnknown(s.View))
	recovery.FirstFree = min(highest+recoveryGroupJump, maxUsedID)
	recovery.Gone = slices.Compact(slices.Sorted(slices.Values(slices.Concat(recovery.Gone, c.Gone))))
	fork := Fork{Epoch: recovery.Epoch, Shared: c.Applied, FirstSkipped: nextID, FirstFree: recovery.FirstFree}
	recovery.Forks = append(slices.Clip(recovery.Forks), fork)
	s.putGroup(meta)
	if !repeated {
		s.keepImmutable(term)
	}
	crashpoint.Here(crashpoint.RecoveryRemoved)
	return Result{Done, uint64(s.Epoch)}
}

// removeGone removes the lost nodes. It reports whether any of them was not removed before.
func (c Recover) removeGone(s *pendingView, term wire.Term) (removedAny bool) {
	for _, id := range c.Gone {
		// The catalog does not know a lost node if the change by which it joined was lost too. Add
		// it with a dummy address, so that it can be marked as removed.
		if _, found := s.Topology.Find(id); !found {
			ListNode{ID: id, Addr: "unknown:0"}.apply(s, term)
		}
		remove := SetNodeState{ID: id, State: NodeRemoved}
		if remove.apply(s, term).Outcome == Done {
			removedAny = true
		}
	}
	return removedAny
}

// highestUnknown returns the highest id in c.Unknown that s does not know, or 0 if there is none.
// It ignores ids from half of maxUsedID on, because a jump from there might leave too few ids for
// new groups.
func (c Recover) highestUnknown(s *View) (highest wire.GroupID) {
	for _, id := range c.Unknown {
		_, found := s.FindGroup(id)
		_, importing := s.FindImport(id)
		if !found && !importing && id < maxUsedID/2 {
			highest = max(highest, id)
		}
	}
	return highest
}

// ShutOut is the command for nodes that are permanently lost while group 0 keeps its majority. It
// removes them, and adds them to Recovery.Gone. Group 0 has lost no change, so no counter jumps and
// no Fork is recorded.
type ShutOut struct{ Gone []wire.NodeID }

// Append implements Change.
func (c ShutOut) Append(dst []byte) []byte { return appendChange(dst, kindShutOut, &c) }

func (c ShutOut) apply(s *pendingView, term wire.Term) Result {
	before := s.Recovery().Gone
	gone := slices.Compact(slices.Sorted(slices.Values(slices.Concat(before, c.Gone))))
	if len(gone) > wire.MaxMembers {
		return Result{RefusedInvalid, wire.MaxMembers}
	} else if len(gone) == len(before) {
		return Result{Outcome: Unchanged}
	}

	for _, id := range c.Gone {
		if _, found := s.Topology.Find(id); !found {
			return Result{RefusedUnknown, uint64(id)}
		}
	}

	for _, id := range c.Gone {
		SetNodeState{ID: id, State: NodeRemoved}.apply(s, term)
	}
	meta, _ := s.FindGroup(wire.MetadataGroup)
	meta.Recovery.Gone = gone
	s.putGroup(meta)
	return Result{Outcome: Done}
}
