package placement

import (
	"cmp"
	"maps"
	"slices"

	"flotilla/raft/wire"
)

// Weight is what one group costs. Neither figure depends on where the group is, so a move does not change the grounds on which it was made.
type Weight struct {
	// Work is its requests in a minute, or 0 unless they have come steadily for a while. So a group with work is awake.
	Work int64
	// Bytes is the size of one replica.
	Bytes int64
}

// Load is what the leader of group 0 has measured. It is immutable.
type Load struct {
	// Groups lacks those that weigh next to nothing.
	Groups map[wire.GroupID]Weight
	// Room has Reading.Room of each node that is up.
	Room map[wire.NodeID]int64
}

// Reading is what one node says of its load. It travels between nodes, so its fields keep their order.
type Reading struct {
	// Room is by how many bytes its files may grow before it refuses growth. It is negative once they have grown beyond that.
	Room int64 `max:"any"`
	// Held is the size of all its replicas.
	Held   int64
	Groups []GroupReading
}

// GroupReading is a node's share of one group's weight.
type GroupReading struct {
	ID wire.GroupID
	// Weight.Work has the requests since the last reading, by the minute. Each request counts at one node only.
	Weight
}

// Filling reports whether the node is to shed replicas, because its disk may soon be full.
func (r *Reading) Filling() bool { return r.Room < cushion(r.Held) }

// cushion returns the room that a node is to keep if its replicas have so many bytes. It does not depend on the size of the disk,
// which other programs may share.
func cushion(held int64) int64 { return leastCushion + held/2 }

// NewReading makes a node's reading from its room, and the work and sizes of its replicas. It leaves out sizes that do not matter.
func NewReading(room int64, work, sizes map[wire.GroupID]int64) Reading {
	r := Reading{Room: room}
	for _, size := range sizes {
		r.Held += size
	}
	least := int64(leastBytes)
	if r.Filling() {
		least = leastShedBytes
	}
	for id, w := range work {
		r.Groups = append(r.Groups, GroupReading{id, Weight{w, sizes[id] * int64(one(sizes[id] >= least))}})
	}
	for id, size := range sizes {
		if _, listed := work[id]; !listed && size >= least {
			r.Groups = append(r.Groups, GroupReading{id, Weight{Bytes: size}})
		}
	}
	slices.SortFunc(r.Groups, func(a, b GroupReading) int { return cmp.Compare(a.ID, b.ID) })
	return r
}

// Scales turn the readings that come at regular intervals into a Load. They keep the recent work of each group, because a burst must not
// move anything. The zero value is ready for use.
type Scales struct {
	// streaks has the work of each group in the latest rounds, oldest first, back to the last round in which it was idle.
	streaks map[wire.GroupID][]int64
	load    *Load
}

// Weigh takes one round of readings, from all nodes that are up. It returns the load, which is nil if no group weighs anything, and the
// nodes that are filling, sorted. While little changes it returns the same load, so that nothing is planned again.
func (s *Scales) Weigh(readings map[wire.NodeID]Reading) (load *Load, filling []wire.NodeID) {
	sums, room := map[wire.GroupID]Weight{}, map[wire.NodeID]int64{}
	for _, n := range slices.Sorted(maps.Keys(readings)) {
		r := readings[n]
		if room[n] = r.Room; r.Filling() {
			filling = append(filling, n)
		}
		for _, g := range r.Groups {
			sums[g.ID] = Weight{sums[g.ID].Work + g.Work, max(sums[g.ID].Bytes, g.Bytes)}
		}
	}
	streaks := map[wire.GroupID][]int64{}
	for id, w := range sums {
		if w.Work >= leastGroupWork {
			streak := append(s.streaks[id], w.Work)
			streaks[id] = streak[max(len(streak)-weighedRounds, 0):]
		}
		if w.Work = steadyWork(streaks[id]); w == (Weight{}) {
			delete(sums, id)
		} else {
			sums[id] = w
		}
	}
	s.streaks = streaks
	near := func(a, b int64) bool { return max(a-b, b-a) <= max(a, leastCushion)/16 }
	switch {
	case len(sums) == 0:
		s.load = nil
	case s.load == nil || !maps.Equal(sums, s.load.Groups) || !maps.EqualFunc(room, s.load.Room, near):
		s.load = &Load{sums, room}
	}
	return s.load, filling
}

// steadyWork returns the median of a streak, or 0 if the streak is too short to tell.
func steadyWork(streak []int64) int64 {
	if len(streak) < steadyRounds {
		return 0
	}
	return slices.Sorted(slices.Values(streak))[(len(streak)-1)/2]
}
