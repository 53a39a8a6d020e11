package steward

import (
	"maps"
	"slices"
	"time"

	"flotilla/catalog"
	"flotilla/catalog/placement"
	"flotilla/raft/wire"
)

// Absences knows since when each node has been unreachable from this one. Its zero value is ready
// for use. It is not safe for concurrent use.
type Absences struct {
	down map[wire.NodeID]absence
	// early has the nodes that are back from an outage before the others that it took down.
	early map[wire.NodeID]earlyRestart
}

type absence struct {
	// since is when the node was first missed. The time for its replacement runs from counted,
	// which is later if it was exempt meanwhile.
	since, counted time.Time
}

type earlyRestart struct {
	at     time.Time
	others []wire.NodeID
}

// Observe returns the conditions at the time now. While this node reaches no quorum of group 0, it
// may be the one that is partitioned, so that time counts against nobody.
func (a *Absences) Observe(v *catalog.View, alive func(wire.NodeID) bool, now time.Time) placement.Conditions {
	c := placement.Conditions{Down: placement.Down(v, alive)}
	meta, _ := v.FindGroup(wire.MetadataGroup)
	if len(c.Down) == 0 || !c.Decides(meta.Members.Voters) {
		*a = Absences{}
		return c
	}
	if a.down == nil {
		a.down = map[wire.NodeID]absence{}
		a.early = map[wire.NodeID]earlyRestart{}
	}

	a.handleRestarts(v, alive, now)
	after := v.ReplaceAfter()
	for _, n := range c.Down {
		if _, known := a.down[n]; !known {
			a.down[n] = absence{now, now}
		}
		if after > 0 && now.Sub(a.down[n].since) >= min(after, absentAfter) {
			c.Absent = append(c.Absent, n)
		}
		if after > 0 && now.Sub(a.down[n].counted) >= after {
			c.Overdue = append(c.Overdue, n)
		}
	}

	awaited := func(n wire.NodeID) bool {
		return slices.Contains(c.Down, n) && !slices.Contains(c.Overdue, n)
	}
	maps.DeleteFunc(a.early, func(_ wire.NodeID, r earlyRestart) bool {
		return now.Sub(r.at) >= maxEarlyWait || !slices.ContainsFunc(r.others, awaited)
	})
	c.Early = slices.Sorted(maps.Keys(a.early))
	return c
}

// handleRestarts forgets the absences that have ended. The nodes of a zone never restart at the
// same moment, and the first ends the exemption of the others (placement.Conditions.Held). So the
// time for which they were down together does not count towards their replacement. Their time is
// not simply started again, or a neighbour in a crash loop would put off the replacement of a dead
// node forever.
func (a *Absences) handleRestarts(v *catalog.View, alive func(wire.NodeID) bool, now time.Time) {
	before := placement.Conditions{Down: slices.Sorted(maps.Keys(a.down))}
	if !slices.ContainsFunc(before.Down, alive) {
		return
	}

	exempt := before.Held(v)
	others := slices.DeleteFunc(slices.Clone(exempt), alive)
	var together time.Duration
	for _, n := range before.Down {
		if !alive(n) {
			continue
		}
		node, _ := v.Topology.Find(n)
		sameZone := func(id wire.NodeID) bool {
			other, _ := v.Topology.Find(id)
			return node.Zone != "" && other.Zone == node.Zone
		}
		if slices.Contains(exempt, n) || slices.ContainsFunc(others, sameZone) {
			together = max(together, now.Sub(a.down[n].since))
			a.early[n] = earlyRestart{now, others}
		}
		delete(a.down, n)
	}

	for _, n := range others {
		was := a.down[n]
		a.down[n] = absence{was.since, was.counted.Add(min(together, now.Sub(was.counted)))}
	}
}

// fullNodes returns the nodes that are known to have no space for a new replica.
func (s *Steward) fullNodes() []wire.NodeID {
	if s.cfg.Full == nil {
		return nil
	}
	return s.cfg.Full()
}

func (s *Steward) reportOverdue(before, now []wire.NodeID) {
	for _, n := range now {
		if s.cfg.Overdue != nil && !slices.Contains(before, n) {
			s.cfg.Overdue(n)
		}
	}
}
