package placement

import (
	"slices"

	"flotilla/catalog"
	"flotilla/raft/wire"
)

// Conditions are what the planning node knows beside the catalog. They are never stored: each node keeps its own, so a new leader of
// group 0 has them at once. The zero value says that all is well.
type Conditions struct {
	// Down are the nodes that it is not connected to, and Full those without room for more. They keep their replicas, and get
	// further ones only if a group needs a voter and no other node can be that.
	Down, Full []wire.NodeID
	// Overdue are those of Down that have been down for catalog.View.ReplaceAfter. Their voters are replaced, unless they are Held.
	Overdue []wire.NodeID
}

// Equal reports whether c and o lead to the same plans.
func (c Conditions) Equal(o Conditions) bool {
	return slices.Equal(c.Down, o.Down) && slices.Equal(c.Full, o.Full) && slices.Equal(c.Overdue, o.Overdue)
}

// Held returns the nodes that are down and not to be replaced, because they seem to share a cause that will pass. Copying their
// replicas would load the others just when the cluster is weakest, and could fill their disks. That holds for two or more nodes that are
// a whole zone, or a third of the cluster. A node that has been replaced already does not count.
func (c Conditions) Held(v *catalog.View) []wire.NodeID {
	if len(c.Down) < 2 {
		return nil
	}
	r, wanted := newRoster(v, c), map[wire.NodeID]bool{}
	for g := range v.Live() {
		for _, n := range g.Voters {
			wanted[n] = true
		}
	}
	missed := filter(c.Down, func(n wire.NodeID) bool { return wanted[n] && r.eligible(n) })
	if len(missed) >= 2 && 3*len(missed) >= r.countEligible() {
		return missed
	}
	return filter(missed, func(n wire.NodeID) bool {
		s := r.find(n)
		shared := slices.ContainsFunc(missed, func(other wire.NodeID) bool { return other != n && s.sharesZone(r.find(other)) })
		return shared && !slices.ContainsFunc(r, func(other seat) bool { return other.eligible && !other.down && s.sharesZone(&other) })
	})
}

// dead returns the nodes whose voters are to be replaced now.
func (c Conditions) dead(v *catalog.View) []wire.NodeID {
	if len(c.Overdue) == 0 {
		return nil
	}
	spared := slices.Concat(c.Held(v), v.Wishes().Maintenance)
	return filter(c.Overdue, func(n wire.NodeID) bool { return !slices.Contains(spared, n) })
}
