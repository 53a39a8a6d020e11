package steward

import (
	"maps"
	"slices"
	"time"

	"flotilla/catalog"
	"flotilla/catalog/placement"
	"flotilla/raft/wire"
)

// Absences knows since when each node has been out of this one's reach. Its zero value is ready for use. It is not safe for concurrent use.
type Absences struct{ since map[wire.NodeID]time.Time }

// Observe returns the conditions at the time now. While this node reaches no majority of group 0, it may be the one that is cut off,
// so that time counts against nobody.
func (a *Absences) Observe(v *catalog.View, alive func(wire.NodeID) bool, now time.Time) placement.Conditions {
	c := placement.Conditions{Down: placement.Down(v, alive)}
	meta, _ := v.FindGroup(wire.MetadataGroup)
	if len(c.Down) == 0 || !c.Decides(meta.Members.Voters) {
		a.since = nil
		return c
	}
	if a.since == nil {
		a.since = map[wire.NodeID]time.Time{}
	}
	maps.DeleteFunc(a.since, func(n wire.NodeID, _ time.Time) bool { return alive(n) })
	after := v.ReplaceAfter()
	for _, n := range c.Down {
		if since, known := a.since[n]; !known {
			a.since[n] = now
		} else if after > 0 && now.Sub(since) >= after {
			c.Overdue = append(c.Overdue, n)
		}
	}
	return c
}

// full returns the nodes that are known to have no room for a new replica.
func (s *Steward) full() []wire.NodeID {
	if s.cfg.Full == nil {
		return nil
	}
	return s.cfg.Full()
}

func (s *Steward) tellOverdue(before, now []wire.NodeID) {
	for _, n := range now {
		if s.cfg.Overdue != nil && !slices.Contains(before, n) {
			s.cfg.Overdue(n)
		}
	}
}
