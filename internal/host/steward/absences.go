package steward

import (
	"maps"
	"slices"
	"time"

	"flotilla/catalog"
	"flotilla/catalog/placement"
	"flotilla/raft/wire"
)

// Absences tracks for how long each node has been unreachable from this one, so that a dead node's
// replicas are rebuilt elsewhere, but not those of a node that only reboots. It reports its
// findings as placement.Conditions, the input for planning where replicas should be. Its zero value
// is ready for use. It is not safe for concurrent use. A Steward tells it that a node is reachable
// as long as any peer reaches that node (witnesses).
//
// A node that stays unreachable goes through three stages:
//   - It is down immediately.
//   - It is absent after absentAfter, and then loses its vote in group 0.
//   - It is overdue after the cluster's replace-after time, and then its voters are replaced. If
//     another node has joined in its place (successors), it is overdue after absentAfter.
//
// If a third of the nodes or a whole zone are down together, they are in a shared outage. They are
// exempt from replacement, because the cause is probably temporary. placement.Conditions.Held lists
// the exempt nodes. A node that returns from such an outage before the others is called early. The
// planner avoids moving replicas to an early node while the others are still expected back.
type Absences struct {
	down map[wire.NodeID]absence
	// backEarly has the nodes that are back from an outage while other nodes of that outage are
	// still down.
	backEarly map[wire.NodeID]earlyReturn
}

// absence records the downtime of one node.
type absence struct {
	// since is when the node was first found unreachable. countedFrom is the time from which its
	// downtime is counted towards the replace-after time. The two are equal, unless
	// handleReturnedNodes has moved countedFrom forward by the time that the node spent in a shared
	// outage.
	since, countedFrom time.Time
}

// earlyReturn says when a node came back, and which nodes of its outage were still down then.
type earlyReturn struct {
	at        time.Time
	stillDown []wire.NodeID
}

// Observe updates a from the catalog v and from alive, which reports whether a node is reachable.
// It returns the conditions at the time now.
//
// If this node cannot reach a quorum of group 0, it may itself be cut off, while the others are
// fine. So such a period does not count as an absence of any other node.
func (a *Absences) Observe(v *catalog.View, alive func(wire.NodeID) bool, now time.Time) placement.Conditions {
	return a.observe(v, alive, nil, now)
}

// observe is Observe, given the nodes that have a successor.
func (a *Absences) observe(
	v *catalog.View,
	alive func(wire.NodeID) bool,
	succeeded []wire.NodeID,
	now time.Time,
) placement.Conditions {
	c := placement.Conditions{Down: placement.Down(v, alive)}
	meta, _ := v.FindGroup(wire.MetadataGroup)
	// Forget all absences if no node is down, or if the reachable nodes are no quorum of group 0.
	if len(c.Down) == 0 || !c.Decides(meta.Members.Voters) {
		*a = Absences{}
		return c
	}
	if a.down == nil {
		a.down = map[wire.NodeID]absence{}
		a.backEarly = map[wire.NodeID]earlyReturn{}
	}

	a.handleReturnedNodes(v, alive, now)
	// Find the absent and the overdue nodes. If replaceAfter is 0, nodes are never replaced, and
	// become neither.
	replaceAfter := v.ReplaceAfter()
	for _, n := range c.Down {
		if _, known := a.down[n]; !known {
			a.down[n] = absence{since: now, countedFrom: now}
		}
		if replaceAfter > 0 && now.Sub(a.down[n].since) >= min(replaceAfter, absentAfter) {
			c.Absent = append(c.Absent, n)
		}
		overdueAfter := replaceAfter
		if slices.Contains(succeeded, n) {
			overdueAfter = min(replaceAfter, absentAfter)
		}
		if replaceAfter > 0 && now.Sub(a.down[n].countedFrom) >= overdueAfter {
			c.Overdue = append(c.Overdue, n)
		}
	}

	a.expireEarlyReturns(&c, now)
	c.Early = slices.Sorted(maps.Keys(a.backEarly))
	return c
}

// expireEarlyReturns ends the time for which nodes count as early. That ends after maxEarlyWait, or
// once c shows that all other nodes of the outage are back or overdue.
func (a *Absences) expireEarlyReturns(c *placement.Conditions, now time.Time) {
	awaited := func(n wire.NodeID) bool {
		return slices.Contains(c.Down, n) && !slices.Contains(c.Overdue, n)
	}
	maps.DeleteFunc(a.backEarly, func(_ wire.NodeID, r earlyReturn) bool {
		return now.Sub(r.at) >= maxEarlyWait || !slices.ContainsFunc(r.stillDown, awaited)
	})
}

// handleReturnedNodes forgets the absences of the nodes that are back, and adjusts the downtime of
// the nodes that shared an outage with them.
//
// The nodes of a shared outage never come back at the same moment. When the first returns, the
// others may be too few to stay exempt, and after a long outage they would be replaced immediately.
// So the length of the shared outage is subtracted from their downtime. For example, if A and B
// have both been down for an hour and A returns, the downtime of B starts again at zero. If B had
// failed ten minutes before A, those ten minutes still count.
//
// The downtime is not simply reset, because a node that keeps crashing would then put off the
// replacement of a dead node forever.
func (a *Absences) handleReturnedNodes(v *catalog.View, alive func(wire.NodeID) bool, now time.Time) {
	// a.down still has the nodes that were down at the previous call of Observe. Do nothing unless
	// one of them is back.
	before := placement.Conditions{Down: slices.Sorted(maps.Keys(a.down))}
	if !slices.ContainsFunc(before.Down, alive) {
		return
	}

	// Held returns the nodes that were exempt from replacement, because their outage was shared.
	exempt := before.Held(v)
	stillDown := slices.DeleteFunc(slices.Clone(exempt), alive)
	// sharedFor is the longest time that one of the returning nodes has spent in a shared outage.
	var sharedFor time.Duration
	for _, n := range before.Down {
		if !alive(n) {
			continue
		}
		// n was part of a shared outage if it was exempt too, or is in the zone of an exempt node
		// that is still down.
		if slices.Contains(exempt, n) || sharesZoneWithAny(v, n, stillDown) {
			sharedFor = max(sharedFor, now.Sub(a.down[n].since))
			a.backEarly[n] = earlyReturn{at: now, stillDown: stillDown}
		}
		delete(a.down, n)
	}

	for _, n := range stillDown {
		// Subtract the shared time from n's downtime, by moving the start of that downtime forward.
		was := a.down[n]
		// The credit is limited so that countedFrom does not move into the future.
		credit := min(sharedFor, now.Sub(was.countedFrom))
		a.down[n] = absence{since: was.since, countedFrom: was.countedFrom.Add(credit)}
	}
}

// sharesZoneWithAny reports whether node n has a zone, and one of others is in it too.
func sharesZoneWithAny(v *catalog.View, n wire.NodeID, others []wire.NodeID) bool {
	node, _ := v.Topology.Find(n)
	return node.Zone != "" && slices.ContainsFunc(others, func(id wire.NodeID) bool {
		other, _ := v.Topology.Find(id)
		return other.Zone == node.Zone
	})
}

// fullNodes returns the nodes that are known to have no space for a new replica.
func (s *Steward) fullNodes() []wire.NodeID {
	if s.cfg.Full == nil {
		return nil
	}
	return s.cfg.Full()
}

// reportOverdue calls Config.Overdue for each node that has newly become overdue.
func (s *Steward) reportOverdue(wasOverdue, isOverdue []wire.NodeID) {
	for _, n := range isOverdue {
		if s.cfg.Overdue != nil && !slices.Contains(wasOverdue, n) {
			s.cfg.Overdue(n)
		}
	}
}
