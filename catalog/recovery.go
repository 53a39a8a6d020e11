package catalog

import (
	"slices"

	"flotilla/epoch"
	"flotilla/internal/level"
	"flotilla/raft/wire"
)

// Recovery records the last time that group 0 went on without a majority of its voters (ADR 0032). It is zero if that never happened.
type Recovery struct {
	// Index is that of the Recover command. The lost nodes may have committed other entries from there on.
	Index wire.Index
	// Epoch is the one that the command has set. The lost nodes know only lower ones.
	Epoch epoch.Epoch `max:"number"`
	// The ids in [FirstSkipped, FirstFree) were skipped, because the lost nodes may have given them to groups. They count as unknown,
	// not as deleted. No new group gets an id below FirstFree.
	FirstSkipped, FirstFree wire.GroupID `max:"spent"`
	// Kept are the groups that a survivor had a replica of although the catalog did not know them, sorted. They are never Swept, so
	// no node removes their files.
	Kept []wire.GroupID
}

func (r *Recovery) equal(o *Recovery) bool {
	return r.Index == o.Index && r.Epoch == o.Epoch && r.FirstSkipped == o.FirstSkipped && r.FirstFree == o.FirstFree && equalLists(r.Kept, o.Kept)
}

// Recovery returns the record of the last recovery.
func (s *View) Recovery() Recovery {
	if i, found := s.searchGroup(wire.MetadataGroup); found {
		return s.Groups[i].Recovery
	}
	return Recovery{}
}

// Recover is the first command after group 0 has lost its majority for good. It removes the lost nodes, and moves each counter far
// beyond what they can have used. Result.Value is the epoch after it.
//
// It also takes the cluster to upgrade level 4, which nothing else could do without a majority. So every survivor must know that level.
type Recover struct {
	Gone []wire.NodeID
	// Observed is the highest epoch that a survivor has heard of.
	Observed epoch.Epoch `max:"spent"`
	// Unknown are the groups that a survivor has a replica of, and did not find in its catalog.
	Unknown []wire.GroupID
}

// Append implements Change.
func (c Recover) Append(dst []byte) []byte { return appendChange(dst, kindRecover, &c) }

func (c Recover) apply(s *draft, term wire.Term) Result {
	repeated := s.Recovery().Index != 0
	for _, id := range c.Gone {
		if _, found := s.Topology.Find(id); !found { // it joined by a change that is lost
			ListNode{ID: id, Addr: "unknown:0"}.apply(s, term)
		}
		if (SetNodeState{ID: id, State: NodeRemoved}).apply(s, term).Outcome == Done {
			repeated = false
		}
	}
	s.setLevel(max(s.Level(), level.Numbered))
	s.Epoch = max(s.Epoch+recoveryEpochLeap, c.Observed+1)
	s.Topology.Version += recoveryTopologyLeap
	s.Routing.Version += recoveryRoutingLeap
	s.Tokens = nil // one may have been spent

	meta, _ := s.FindGroup(wire.MetadataGroup)
	r, free := &meta.Recovery, s.freeGroup()
	if !repeated { // after an interruption, the histories have still parted at the first command
		r.Index, r.Epoch, r.FirstSkipped = s.index, s.Epoch, free
	}
	for _, id := range c.Unknown {
		_, found := s.FindGroup(id)
		if _, importing := s.FindImport(id); !found && !importing && id < maxSpent/2 {
			r.Kept, free = append(slices.Clip(r.Kept), id), max(free, id)
		}
	}
	r.Kept = slices.Compact(slices.Sorted(slices.Values(r.Kept)))
	r.FirstFree = min(free+recoveryGroupLeap, maxSpent)
	s.putGroup(meta)
	return Result{Done, uint64(s.Epoch)}
}
