package canvass

import (
	"slices"

	"flotilla/raft/wire"
)

// Each rule in this file returns a *Refusal, or nil if the command may go on.

// repairOrStop is what an operator can do about a node that runs and is cut off.
const repairOrStop = "repair the network between the nodes, which loses nothing, or stop for good what is to be given up"

// Recovery describes whom a recovery gives up.
type Recovery struct {
	// Gone has the nodes that the operator has named.
	Gone []wire.NodeID
	// Survivors has the nodes that go on. It is empty if group 0 needs no recovery.
	Survivors []wire.NodeID
	// Groups has the data groups that are recovered without their removed voters.
	Groups []wire.GroupID
	// ShutOut has the nodes that an earlier run has given up already. That cannot be undone, so
	// they must not keep the recovery from ending.
	ShutOut []wire.NodeID
}

// CheckRecovery refuses if a node answers that the recovery r would leave behind.
func (all Answers) CheckRecovery(r Recovery) error {
	running := all.Members().Filter(func(a Answer) bool { return !slices.Contains(r.ShutOut, a.Node) })
	if named := running.Among(r.Gone); len(named) > 0 {
		return refuse(named, "--gone names", "leave a node that runs out of --gone; if it is cut off, "+repairOrStop)
	}

	// A node may have joined at the other side of a partition, so that no survivor knows it.
	unknown := running.Filter(func(a Answer) bool {
		return len(r.Survivors) > 0 && !slices.Contains(r.Survivors, a.Node) && !all.IsRemoved(a.Node)
	})
	if len(unknown) > 0 {
		return refuse(unknown, "the survivors would go on without", repairOrStop)
	}

	removedVoters := running.Filter(func(a Answer) bool {
		return all.IsRemoved(a.Node) && slices.ContainsFunc(r.Groups, func(id wire.GroupID) bool {
			g := a.group(id)
			return a.Report == nil || (g != nil && slices.Contains(g.Voters, a.Node))
		})
	})
	return refuse(removedVoters, "the recovery would give up the replicas at the removed",
		"a removed node that is cut off may still acknowledge writes, so stop it for good; "+
			"`flotilla offline save` then gets what only it has")
}
