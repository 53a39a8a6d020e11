package placement

import (
	"cmp"
	"maps"
	"slices"

	"flotilla/raft/wire"
)

// Weight is the measured load of one group: its requests and its size. It is the same wherever the
// group's replicas are. So a move does not change the figures on which it was planned.
//
// Each node regularly reports a Reading to the leader of group 0, with the state of its disk and
// the load of its replicas. The readings of all nodes at one time are a round. Scales turns the
// latest rounds into a Load, which has a Weight for each group. Conditions.Relieve then plans moves
// by that Load.
type Weight struct {
	// Work is the group's rate of requests, in requests a minute.
	Work int64
	// Bytes is the size of one replica.
	Bytes int64
	// Busy says that requests have come in each of the latest rounds, so often that the group does
	// not go to sleep.
	Busy bool
}

// Load is what the leader of group 0 has measured. It is immutable.
type Load struct {
	// Groups has the weight of each group, except those whose load is negligible.
	Groups map[wire.GroupID]Weight
	// Disks has the disk of each node that has sent a reading.
	Disks map[wire.NodeID]Disk
}

// Disk describes how full a node's disk is.
type Disk struct {
	// Room is the free space: the bytes by which the node's files may grow before the node refuses
	// writes that need more space. It is negative once the files have grown beyond that limit.
	Room int64 `max:"any"`
	// Held is the total size of the node's replicas, in bytes.
	Held int64
}

// Filling reports whether the node has less free space than minFree. Its disk may then soon be
// full, so replicas are to be moved away from it.
func (d Disk) Filling() bool { return d.headroom() < 0 }

// lowOnSpace reports whether the node is close to filling: its headroom is less than half of
// minFree. For example, with a minFree of 1 GB, a node is low on space below 1.5 GB of free space,
// and filling below 1 GB. Such a node gets a new replica only if no other node can take it.
func (d Disk) lowOnSpace() bool { return d.headroom() < d.minFree()/2 }

// minFree returns the free space that the node is to keep: a fixed amount, plus half the size of
// its replicas. It does not depend on the size of the disk, which other programs may share.
func (d Disk) minFree() int64 { return minFreeBytes + d.Held/2 }

// headroom returns the free space beyond minFree. It is negative if the node is filling.
func (d Disk) headroom() int64 { return d.Room - d.minFree() }

// with returns what d would be after adding replicas whose total size is bytes. A negative size
// stands for removing replicas. A replica may take footprint times its size on disk, because of its
// snapshots and garbage.
func (d Disk) with(bytes int64) Disk {
	return Disk{Room: d.Room - footprint*bytes, Held: d.Held + bytes}
}

// Reading is one node's load report. It travels between nodes, so its fields keep their order.
type Reading struct {
	Disk
	Groups []GroupReading
}

// GroupReading is the part of a node's Reading that concerns one group.
type GroupReading struct {
	ID wire.GroupID
	// Work is the rate of requests since the last reading, in requests a minute. Each request
	// counts at one node only. Bytes is the size of the node's replica.
	Work, Bytes int64
}

// NewReading builds a node's load report from its free space, and the work and sizes of its
// replicas. It leaves out sizes that do not matter.
func NewReading(freeBytes int64, work, sizes map[wire.GroupID]int64) Reading {
	r := Reading{Room: freeBytes}
	for _, size := range sizes {
		r.Held += size
	}

	// Sizes below minSize are not reported. A node that is low on space reports smaller replicas
	// too, so that these can be moved away.
	minSize := int64(minBytes)
	if r.lowOnSpace() {
		minSize = minShedBytes
	}

	for id, w := range work {
		size := sizes[id]
		if size < minSize {
			size = 0
		}
		r.Groups = append(r.Groups, GroupReading{ID: id, Work: w, Bytes: size})
	}
	for id, size := range sizes {
		if _, listed := work[id]; !listed && size >= minSize {
			r.Groups = append(r.Groups, GroupReading{ID: id, Bytes: size})
		}
	}
	slices.SortFunc(r.Groups, func(a, b GroupReading) int { return cmp.Compare(a.ID, b.ID) })
	return r
}

// Scales turns the readings, which come at regular intervals, into a Load. It keeps each group's
// work of the latest rounds and uses their median, so that a short burst of requests moves no
// replica. The zero value is ready for use.
type Scales struct {
	recent map[wire.GroupID]rounds
	load   *Load
}

// rounds has the work of one group in the latest rounds of readings, newest first.
type rounds [medianRounds]int64

// medianWeight returns the Weight of a group with these rounds of work and this size.
func (r rounds) medianWeight(bytes int64) Weight {
	// The group is busy if it had enough work in each of the latest steadyRounds rounds. Decide
	// that before sorting r for the median. r is a copy, so the caller keeps its order.
	busy := slices.Min(r[:steadyRounds]) >= minGroupWork
	slices.Sort(r[:])
	return Weight{Work: r[medianRounds/2], Bytes: bytes, Busy: busy}
}

// Weigh adds a round of readings. It returns the load, and the nodes that are low on space, which
// the caller puts into Conditions.Tight. The load is nil if no group has a weight and no node is
// low on space. As long as little changes, Weigh returns the same pointer, which tells the caller
// that it need not plan again.
//
// complete says that every node that is up has answered. Otherwise the work of all groups is
// forgotten, because the groups of a silent node would look idle, and that node would be given
// more work.
func (s *Scales) Weigh(readings map[wire.NodeID]Reading, complete bool) (load *Load, lowOnSpace []wire.NodeID) {
	groups := map[wire.GroupID]Weight{}
	disks := map[wire.NodeID]Disk{}
	recent := s.agedRounds()

	// A group's work is the sum over the nodes, and its size is that of its largest replica.
	for _, n := range slices.Sorted(maps.Keys(readings)) {
		disks[n] = readings[n].Disk
		if disks[n].lowOnSpace() {
			lowOnSpace = append(lowOnSpace, n)
		}
		for _, g := range readings[n].Groups {
			r := recent[g.ID]
			r[0] += g.Work
			recent[g.ID] = r
			groups[g.ID] = Weight{Bytes: max(groups[g.ID].Bytes, g.Bytes)}
		}
	}

	// Forget the groups that have been idle in all rounds, or all groups if this round is
	// incomplete.
	maps.DeleteFunc(recent, func(_ wire.GroupID, r rounds) bool {
		return !complete || r == rounds{}
	})
	for id, r := range recent {
		groups[id] = r.medianWeight(groups[id].Bytes)
	}

	maps.DeleteFunc(groups, func(_ wire.GroupID, w Weight) bool { return w == Weight{} })
	s.recent = recent
	// Keep the previous Load unless a weight has changed, or a disk has changed noticeably.
	switch {
	case len(groups) == 0 && len(lowOnSpace) == 0:
		s.load = nil
	case s.load == nil || !maps.Equal(groups, s.load.Groups) || !maps.EqualFunc(disks, s.load.Disks, disksAlike):
		s.load = &Load{Groups: groups, Disks: disks}
	}
	return s.load, lowOnSpace
}

// agedRounds returns a copy of s.recent in which each round is one place older. That frees the
// first place for a new round.
func (s *Scales) agedRounds() map[wire.GroupID]rounds {
	aged := map[wire.GroupID]rounds{}
	for id, r := range s.recent {
		var older rounds
		copy(older[1:], r[:])
		aged[id] = older
	}
	return aged
}

// disksAlike reports whether the headrooms of two readings of a disk differ by at most a sixteenth
// of the free space: with 16 GB free, by 1 GB. A free space below minFreeBytes counts as
// minFreeBytes here.
func disksAlike(now, before Disk) bool {
	difference := max(now.headroom()-before.headroom(), before.headroom()-now.headroom())
	return difference <= max(now.Room, minFreeBytes)/16
}
