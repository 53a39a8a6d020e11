package fencemodel

import (
	"cmp"
	"slices"

	"flotilla/catalog"
	"flotilla/epoch"
	"flotilla/raft/wire"
)

const (
	nodes      = 3
	maxEntries = 4
)

// Fence is the interface of a node's epoch.Holder.
//
// Each frame between nodes has a stamp with two epochs: the highest that its sender has heard of
// (Observed), and the highest that it has applied from group 0's log (Applied). A node's fence
// keeps these two numbers, and refuses a frame whose stamp is outdated.
//
// This file defines the world that the model explores: group 0's log, three nodes, and one frame in
// transit. A state is a plain value, so it holds only the stamp of each fence, from which
// state.rebuildFence rebuilds the real one.
type Fence interface {
	Stamp() epoch.Stamp
	Apply(epoch.Epoch)
	Admit(epoch.Stamp) error
	AdmitAuthority(epoch.Stamp) error
	Administrable() error
}

// Code has the parts of the product that World.Explore runs. Tests replace them with faulty ones,
// to prove that the model notices.
type Code struct {
	// Restart returns the fence of a node that starts with the saved epoch on its disk.
	Restart func(saved epoch.Epoch) Fence
	// Save applies one committed command, and returns what is on the disk afterwards. If torn is
	// true, it returns what a crash at the worst moment of the save would leave instead.
	Save func(disk Disk, c catalog.Command, torn bool) Disk
	// FenceFirst makes a node give a new epoch to its fence before it calls Save. Normally it does
	// so afterwards.
	FenceFirst bool
}

// Real is the product's real code, without faults.
var Real = Code{
	Restart: func(saved epoch.Epoch) Fence { return epoch.NewHolder(saved) },
	Save: func(disk Disk, c catalog.Command, torn bool) Disk {
		if torn {
			return disk // the save is one transaction, so a crash leaves none of it
		}
		return apply(disk, c)
	},
}

// Disk is the part of a node's stored catalog that a bump changes. A bump is the entry with which a
// new leader of group 0 raises the epoch.
type Disk struct {
	Applied wire.Index
	Epoch   epoch.Epoch
	// Term is the term of the leader that raised the epoch last.
	Term wire.Term
}

// apply returns the disk d as it is after the product's catalog has applied c.
func apply(d Disk, c catalog.Command) Disk {
	s := catalog.View{Born: true, Applied: d.Applied, Epoch: d.Epoch, EpochTerm: d.Term}
	next, _, err := s.After(c.Index, []catalog.Command{c})
	if err != nil {
		panic(err) // every command here is valid
	}
	return Disk{Applied: next.Applied, Epoch: next.Epoch, Term: next.EpochTerm}
}

// entry is an entry of group 0's log. term is the term of the leader that committed it. If the
// entry is a bump, bumpTerm is the term in which it was proposed. For any other command that
// field is 0.
type entry struct{ term, bumpTerm wire.Term }

// node is the state of one node: its disk, and the epochs in its fence.
type node struct {
	disk  Disk
	fence epoch.Stamp
}

// state is one state of the world. It is comparable, so that the states that were visited can be
// kept in a map. The nodes are interchangeable, and are kept sorted.
type state struct {
	log [maxEntries]entry
	// logLen is the number of entries in log.
	logLen    int
	term      wire.Term
	nodes     [nodes]node
	inTransit epoch.Stamp // the stamp of a frame in transit, which may be arbitrarily old
	crashes   int
}

// sort puts the nodes in a fixed order, so that states that differ only in the order of their nodes
// are equal.
func (s *state) sort() {
	slices.SortFunc(s.nodes[:], func(a, b node) int {
		return cmp.Or(
			cmp.Compare(a.disk.Applied, b.disk.Applied),
			cmp.Compare(a.disk.Epoch, b.disk.Epoch),
			cmp.Compare(a.disk.Term, b.disk.Term),
			cmp.Compare(a.fence.Applied, b.fence.Applied),
			cmp.Compare(a.fence.Observed, b.fence.Observed),
		)
	})
}

// expectedEpoch returns the epoch that a node must have after it has applied the first n entries. A
// bump counts only if it was committed in the term in which it was proposed, and only once for
// each term.
func (s *state) expectedEpoch(n wire.Index) epoch.Epoch {
	counted := map[wire.Term]bool{}
	for _, e := range s.log[:n] {
		if e.bumpTerm != 0 && e.bumpTerm == e.term {
			counted[e.term] = true
		}
	}
	return epoch.Epoch(len(counted))
}

// nextCommand returns the command that node n has to apply next.
func (s *state) nextCommand(n int) catalog.Command {
	i := s.nodes[n].disk.Applied
	return catalog.Command{
		Index: i + 1,
		Term:  s.log[i].term,
		Data:  catalog.EpochBump{Term: s.log[i].bumpTerm}.Append(nil),
	}
}

// rebuildFence rebuilds node n's fence from its stamp. It restarts the fence at the applied epoch.
// If the node had observed a higher epoch, it passes the fence a frame with that epoch, so that the
// fence observes it again.
func (s *state) rebuildFence(code *Code, n int) Fence {
	was := s.nodes[n].fence
	f := code.Restart(was.Applied)
	if was.Observed > was.Applied {
		_ = f.Admit(epoch.Stamp{Observed: was.Observed, Applied: was.Applied})
	}
	return f
}
