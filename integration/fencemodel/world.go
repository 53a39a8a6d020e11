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

// Fence is the interface of a node's epoch.Holder, which admits or refuses frames by the epochs in
// their stamps.
type Fence interface {
	Stamp() epoch.Stamp
	Apply(epoch.Epoch)
	Admit(epoch.Stamp) error
	AdmitAuthority(epoch.Stamp) error
	Administrable() error
}

// Code is the product's code that World.Explore drives. Tests plant faults in it.
type Code struct {
	// Restart makes the fence of a node that starts with the saved epoch.
	Restart func(saved epoch.Epoch) Fence
	// Save applies one committed command and returns what is on disk afterwards. If torn is set, it
	// returns what a crash at the worst moment would leave instead.
	Save func(disk Disk, c catalog.Command, torn bool) Disk
	// FenceFirst raises the fence before Save and not after it.
	FenceFirst bool
}

// Real is the code as it is.
var Real = Code{
	Restart: func(saved epoch.Epoch) Fence { return epoch.NewHolder(saved) },
	Save: func(disk Disk, c catalog.Command, torn bool) Disk {
		if torn {
			return disk // it is one transaction, so a crash leaves none of it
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

// apply lets the catalog apply c.
func apply(d Disk, c catalog.Command) Disk {
	s := catalog.View{Born: true, Applied: d.Applied, Epoch: d.Epoch, EpochTerm: d.Term}
	next, _, err := s.After(c.Index, []catalog.Command{c})
	if err != nil {
		panic(err) // every command here is valid
	}
	return Disk{Applied: next.Applied, Epoch: next.Epoch, Term: next.EpochTerm}
}

// entry is an entry of group 0's log. term is the term of the leader that committed it. bump is the
// term that its bump names, or 0 if the entry is another command.
type entry struct{ term, bump wire.Term }

// node is the state of one node: its disk, and the epochs in its fence.
type node struct {
	disk  Disk
	fence epoch.Stamp
}

// state is one state of the world. It is comparable; nodes are interchangeable and kept sorted.
type state struct {
	log [maxEntries]entry
	// last is the number of entries in log.
	last    int
	term    wire.Term
	nodes   [nodes]node
	old     epoch.Stamp // the stamp of a frame under way, however old
	crashes int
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

// expectedEpoch returns the epoch after the first n entries. It is the number of terms whose leader
// has committed its own bump.
func (s *state) expectedEpoch(n wire.Index) epoch.Epoch {
	counted := map[wire.Term]bool{}
	for _, e := range s.log[:n] {
		if e.bump != 0 && e.bump == e.term {
			counted[e.term] = true
		}
	}
	return epoch.Epoch(len(counted))
}

// next is the command that node n applies next.
func (s *state) next(n int) catalog.Command {
	i := s.nodes[n].disk.Applied
	return catalog.Command{
		Index: i + 1,
		Term:  s.log[i].term,
		Data:  catalog.EpochBump{Term: s.log[i].bump}.Append(nil),
	}
}

// fence rebuilds node n's fence from its stamp. It restarts the fence at the applied epoch, and
// lets it observe the higher epoch again through a frame.
func (s *state) fence(code *Code, n int) Fence {
	was := s.nodes[n].fence
	f := code.Restart(was.Applied)
	if was.Observed > was.Applied {
		_ = f.Admit(epoch.Stamp{Observed: was.Observed, Applied: was.Applied})
	}
	return f
}
