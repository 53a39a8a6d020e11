package ops

import (
	"fmt"
	"maps"
	"slices"
	"time"

	"flotilla/catalog"
	"flotilla/raft/wire"
)

// This file has what the two directors of a recovery share: `flotilla cluster recover`, which runs
// in a client, and Host.Recover, which runs in a node.

// RecoverInPlace repeats request until each of the groups is Done or has a Problem. There must be
// at most MaxGroupsPerRequest. request sends RecoverGroups for the given groups, and reports
// whether the node has made progress that its reply does not show.
//
// RecoverInPlace gives up if request fails, or once it has made no progress for patience.
func RecoverInPlace(
	groups []*GroupRecovery,
	patience time.Duration,
	request func([]wire.GroupID) (_ GroupPlans, progressed bool, _ error),
) {
	waiting := map[wire.GroupID]*GroupRecovery{}
	for _, g := range groups {
		waiting[g.Group] = g
	}

	problem := "its recovery has begun, and continues when you repeat the command"
	for lastProgress := time.Now(); len(waiting) > 0 && time.Since(lastProgress) < patience; {
		reply, progressed, err := request(slices.Sorted(maps.Keys(waiting)))
		if err != nil {
			problem = fmt.Sprintf("%s (%v)", problem, err)
			break
		}
		if takeResults(waiting, reply.Groups) || progressed {
			lastProgress = time.Now()
		}
	}
	for _, g := range waiting {
		g.Problem = problem
	}
}

// takeResults copies a node's results into the waiting groups, and removes from waiting those that
// are Done or have a Problem. It reports whether it has removed any.
func takeResults(waiting map[wire.GroupID]*GroupRecovery, results []GroupRecovery) (anyEnded bool) {
	for _, latest := range results {
		g := waiting[latest.Group]
		if g == nil {
			continue
		}
		g.Done = latest.Done
		g.Problem = latest.Problem
		g.NewIncarnation = g.NewIncarnation || latest.NewIncarnation
		if g.Done || g.Problem != "" {
			delete(waiting, latest.Group)
			anyEnded = true
		}
	}
	return anyEnded
}

// RequireOldMachinesOff gives g a Problem if its replaced voters may still serve it. givenUp has
// the nodes that the operator has named, and those that are removed.
//
// After replace-after, a new machine is admitted in place of a group's only voter
// (internal/host/DESIGN.md#empty-directories). Nobody has said that the old machine is off. It may
// only be cut off, and it needs no peer to acknowledge writes. So the group is recovered only if
// the operator names that node.
func (g *GroupRecovery) RequireOldMachinesOff(voters, givenUp []wire.NodeID) {
	// A voter that is neither given up nor a survivor has rejoined without its replica.
	isReplaced := func(n wire.NodeID) bool {
		return !slices.Contains(givenUp, n) && !slices.Contains(g.Survivors, n)
	}
	if g.Backup.Only || !catalog.MayServeOnOldMachines(voters, isReplaced) {
		return
	}
	g.Problem = fmt.Sprintf("the old machine of %s may only be cut off, and still acknowledge writes: "+
		"make sure that it is off, and add --lost-disk %s", NodePhrase(voters), NodeList(voters))
}

// StalledVoters returns those of the named nodes that vote in g, if g is stalled: it cannot be
// recovered although most of its voters remain. Such a node may have its only intact replica.
// alreadyLost has the nodes that can no longer return, so that nothing is kept by sparing them.
func (g *GroupRecovery) StalledVoters(voters, named, alreadyLost []wire.NodeID) (givenUp []wire.NodeID) {
	remaining := 0
	for _, n := range voters {
		switch {
		case slices.Contains(alreadyLost, n):
		case slices.Contains(named, n):
			givenUp = append(givenUp, n)
		default:
			remaining++
		}
	}
	if g.Problem == "" || 2*remaining <= len(voters) {
		return nil
	}
	return givenUp
}
