package tree

import (
	"bytes"
	"math/rand/v2"
)

const (
	// sampleReadBytes limits the total size of the leaves that a sample is expected to read. The
	// limit matters if values are large, because a leaf must be read whole to verify its checksum.
	sampleReadBytes = 256 << 20
	// maxFullBranchScan is the size of a map up to which a sample reads all lowest branches, which
	// are the parents of the leaves. They make up about 1 % of the map. In a larger map, it reads
	// only a random share of them.
	maxFullBranchScan = 8 << 30
)

// Sample yields a random sample of at most about count entries of a table, which is all keys whose
// first byte is table. It serves to estimate sums over a table that is too large to read.
//
// An entry's chance to be drawn grows with its size. Its weight is the inverse of that chance: an
// entry with a chance of 1 in 100 stands for 100 entries. So a weighted sum over the sample is an
// unbiased estimate of the sum over the table.
//
// The map consists of a tree in the file (Stored), and two layers of changes in memory (Recent and
// Sealed). Sample descends the tree, draws some of the leaves, and picks one entry from each of
// them. It then draws from the entries in the layers. The layers may add entries to the table, but
// must never change stored ones, which would count twice.
//
// Key and value are valid only during the call of yield. Sample calls pause between its steps, so
// that the caller can slow it down. It ends once r.Err is set.
func (r *Reader) Sample(table byte, count int, pause func(), yield func(key, value []byte, weight float64)) {
	// size is the size of the whole map in bytes, with all its tables.
	size := float64(max(r.Stored.Live+r.Recent.Bytes+r.Sealed.Bytes, 1))
	rng := rand.New(rand.NewPCG(1, 1)) // A fixed seed makes the same file give the same estimate.
	s := sampler{
		Reader:       r,
		from:         []byte{table},
		to:           []byte{table + 1},
		pause:        pause,
		yield:        yield,
		rng:          rng,
		perByte:      float64(count) / size,
		maxChance:    sampleReadBytes / size,
		branchChance: maxFullBranchScan / size,
		leaves:       stratifier{rng: rng, next: rng.Float64()},
		branches:     stratifier{rng: rng, next: rng.Float64()},
	}
	// Sample the file first, and then the entries that are only in memory.
	s.descend(r.node(r.Stored.root, nil), 1)
	layers := Reader{Recent: r.Recent, Sealed: r.Sealed}
	layers.Scan(s.from, s.to, func(key, value []byte) bool {
		if weight := s.leaves.draw(float64(len(key)+len(value)) * s.perByte); weight > 0 {
			yield(key, value, weight)
			pause()
		}
		return r.Err == nil
	})
}

// sampler is the state of one Sample. from and to are the bounds of the table's keys. A branch of
// the tree records the sizes of its children, so leaves can be drawn by size without being read.
type sampler struct {
	*Reader
	from, to []byte
	pause    func()
	yield    func(key, value []byte, weight float64)

	rng *rand.Rand
	// A leaf is drawn with a chance of perByte times its size, but at most maxChance. A lowest
	// branch is drawn with the chance branchChance.
	perByte, maxChance, branchChance float64
	leaves, branches                 stratifier
	// buffers has one buffer for a leaf, and one for a lowest branch. Reading into them keeps the
	// sampled nodes out of the file's cache.
	buffers [2]window
}

// descend samples the entries under n. weight is the inverse of the chance with which n was drawn.
func (s *sampler) descend(n node, weight float64) {
	s.pause()
	if n == nil {
		return
	}
	if n.level() == 0 {
		s.pick(n, weight)
		return
	}

	first, _ := n.search(s.from)
	for i := first; i < n.count(); i++ {
		if bytes.Compare(n.key(i), s.to) >= 0 || s.Err != nil {
			return
		}
		child := n.child(i)
		if childWeight, buffer := s.drawChild(n.level()-1, child, weight); childWeight > 0 {
			s.descend(s.node(child, buffer), weight*childWeight)
		}
	}
}

// drawChild decides whether to read a child, which has the given level. It returns the child's
// weight, or 0 if the child is not drawn, and the buffer to read it into. Leaves and the lowest
// branches are drawn by chance. Higher branches are all read.
//
// A leaf's chance is multiplied by the weight of its branch. For example, a branch that was drawn
// with a chance of one half has the weight 2. Its leaves get twice the chance, so their overall
// chance is as if all branches were read.
func (s *sampler) drawChild(level int, child ref, parentWeight float64) (weight float64, buffer *window) {
	switch level {
	case 0:
		chance := min(float64(child.size)*s.perByte, s.maxChance)
		return s.leaves.draw(parentWeight * chance), &s.buffers[0]
	case 1:
		return s.branches.draw(s.branchChance), &s.buffers[1]
	}
	return 1, nil
}

// pick chooses a random byte of a leaf, and yields the entry that has it, if that belongs to the
// table. leaf.offset(i) is where entry i begins.
func (s *sampler) pick(leaf node, weight float64) {
	size := leaf.offset(leaf.count()) - leaf.offset(0)
	at, i := leaf.offset(0)+s.rng.IntN(size), 0
	for leaf.offset(i+1) <= at {
		i++
	}
	// The entry's chance was its share of the leaf's bytes, so its weight is divided by that share.
	if key, value := leaf.entry(i); bytes.HasPrefix(key, s.from) {
		s.yield(key, value, weight*float64(size)/float64(leaf.offset(i+1)-leaf.offset(i)))
	}
}

// stratifier draws items with given chances, by stratified sampling. The chances are laid end to
// end on a line. In each unit of that line, one random point wins, and draws the item at which it
// lies. If each item has a chance of 0.1, for example, exactly one of the first ten is drawn, one
// of the next ten, and so on.
//
// That spreads the drawn items evenly. Unlike taking every tenth item, it cannot fall into step
// with a client that writes in a pattern.
type stratifier struct {
	rng *rand.Rand
	// passed is the sum of the chances so far, and next is the next winning point.
	passed, next float64
}

// draw decides on the next item, which has the given chance. It returns 0 if the item is not drawn,
// and otherwise its weight. The expected value of the result is 1.
func (s *stratifier) draw(chance float64) (weight float64) {
	if chance >= 1 {
		return 1
	}
	// The item wins each point that falls within its stretch of the line. The next point is drawn
	// at random in the next unit.
	s.passed += chance
	for s.next < s.passed {
		weight += 1 / chance
		nextUnit := float64(int(s.next) + 1)
		s.next = nextUnit + s.rng.Float64()
	}
	return weight
}
