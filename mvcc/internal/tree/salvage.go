package tree

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"errors"
	"io"
	"os"
	"slices"
)

const (
	// maxNode is more than the size in bytes of any valid node. It keeps a ref with a damaged size
	// from causing a huge allocation.
	maxNode = 40 << 20
	// maxBranchBytes bounds the total size of the decoded branches that a Salvager caches.
	maxBranchBytes = 1 << 20
	// unknownLevel stands for the level of a root, and of the children of a damaged branch.
	unknownLevel = -1
)

// Salvager reads what is left of one commit of a file that may be damaged. Unlike a Reader, it goes
// on after a bad node, and reports which keys that node hides. It serves one goroutine. The file
// may be appended to meanwhile.
//
// The file holds a tree of nodes. A leaf has level 0, and its entries are keys with their values.
// In a branch, each entry has the first key of a child, and the child's ref: its offset, size and
// checksum. A node is intact if it has the checksum that its parent gives.
//
// A damaged leaf hides only its own keys, but a damaged branch would hide a whole subtree. So the
// Salvager decodes a damaged branch as well as it can, and follows the refs in it. A child is
// "proven" if it has the checksum and the first key that its entry gives, which is too unlikely to
// happen by chance. If only a few bits of the branch have flipped, the Salvager finds them and
// repairs the branch in memory.
type Salvager struct {
	// Metadata and Live come from the commit's header. Metadata is what the file's user has stored
	// there, and Live is the size in bytes of the commit's nodes.
	Metadata []byte
	Live     int64
	// ReadErr is the last error with which the disk has failed a read. A node that could not be
	// read need not be damaged, and may be readable another time.
	ReadErr error

	file   *File
	root   ref
	commit uint64
	// leaves is the read-ahead buffer. branches caches the children of decoded branches, and
	// branchBytes is the size of those branches.
	leaves      window
	branches    map[ref][]nodeRange
	branchBytes int
	patches     map[ref]node // nodes that are repaired in memory
}

// nodeRange is a node together with the keys that it may hold: first <= key < end. A nil bound is
// not known. A nodeRange with a zero ref stands for children of a damaged branch that cannot
// be found.
type nodeRange struct {
	ref
	level      int
	first, end []byte
	// If ref is zero, hint is the unproven ref that the damaged branch gives. The hint may still be
	// right, if the child is damaged too.
	hint ref
}

// OpenSalvagers returns a Salvager for each commit whose header is intact or can be corrected, the
// newest first. A file has two headers, so there are at most two Salvagers. They read from fd.
func OpenSalvagers(fd *os.File) (all []*Salvager, err error) {
	f := &File{path: fd.Name(), fd: fd}
	for _, offset := range []int64{0, headerBytes} {
		h, _, failed := readHeader(fd, offset)
		err = cmp.Or(err, failed)
		if h == nil {
			continue
		} else if !hasMagic(h) {
			return nil, errors.New(f.path + " has a format that this program does not read")
		}

		commit, v, metadata := decodeHeader(h[4+len(magic):])
		all = append(all, &Salvager{
			Metadata: metadata,
			Live:     v.Live,
			file:     f,
			root:     v.root,
			commit:   commit,
			branches: map[ref][]nodeRange{},
			patches:  map[ref]node{},
		})
	}

	if len(all) == 0 {
		return nil, f.damage(ref{}, cmp.Or(err, errors.New("no intact header")))
	}
	if err != io.EOF {
		all[0].ReadErr = err // the header that could not be read may be the newer one
	}
	slices.SortFunc(all, func(a, b *Salvager) int { return cmp.Compare(b.commit, a.commit) })
	return all, nil
}

// Scan yields the verified entries with from <= key < to. Key and value are valid only during that
// call of yield, which may itself call Scan.
//
// Scan stops at the first damage, or before an entry for which yield returns false. It has then
// yielded all entries below reached, and the next Scan should begin at resume. If resume is above
// reached, damage hides the keys between the two. If the whole range was read, reached and resume
// are both equal to the argument to.
func (r *Salvager) Scan(from, to []byte, yield func(key, value []byte) bool) (reached, resume []byte) {
	// Take the buffer away from r, because yield may call Scan.
	buffer := r.leaves
	r.leaves = window{}
	defer func() { r.leaves = buffer }()
	reached, resume = bytes.Clone(from), to
	// hidden says that the last node was damaged. reached then stays where the damage begins.
	hidden := false
	r.eachLeaf(from, to, &buffer, func(at nodeRange, n node, intact bool) bool {
		// After damage, the next node whose first key is known ends the scan. That key is where the
		// hidden keys end.
		if hidden && at.first != nil {
			resume = at.first
			return false
		}

		hidden = !intact
		if hidden {
			if bytes.Compare(at.first, reached) > 0 {
				reached = at.first
			}
			return true
		}

		for i, _ := n.search(from); i < n.count(); i++ {
			key, value := n.entry(i)
			if bytes.Compare(key, to) >= 0 {
				return false
			}
			if !yield(key, value) {
				resume = bytes.Clone(key)
				return false
			}
			// The key followed by a zero byte is the smallest key above it.
			reached = append(append(reached[:0], key...), 0)
		}
		return true
	})
	if !hidden {
		reached = resume
	}
	return reached, resume
}

// ScanUnverified yields whatever looks like an entry with from <= key < to, also in damaged leaves,
// until yield returns false. The entries may be wrong. They are only candidates from which Patch
// rebuilds a damaged node, and Patch verifies that node by its checksum.
func (r *Salvager) ScanUnverified(from, to []byte, yield func(key, value []byte) bool) {
	r.eachLeaf(from, to, &r.leaves, func(p nodeRange, n node, _ bool) bool {
		if n == nil {
			n, _ = r.read(p.hint, &r.leaves)
		}
		for _, e := range n.guessEntries() {
			if e.within(from, to) && !yield(e.Key, e.Value) {
				return false
			}
		}
		return true
	})
}

func (e Entry) within(from, to []byte) bool {
	return len(e.Key) > 0 && bytes.Compare(e.Key, from) >= 0 && bytes.Compare(e.Key, to) < 0
}

// eachLeaf visits in order the leaves that may have keys in [from, to). It also visits each damaged
// node below which nothing can be found.
func (r *Salvager) eachLeaf(from, to []byte, buffer *window, visit func(at nodeRange, n node, intact bool) bool) {
	var descend func(nodeRange) bool
	descend = func(at nodeRange) bool {
		children := r.branches[at.ref]
		if children == nil {
			n, intact := r.read(at.ref, buffer)
			children = r.children(at, n, intact)
			if children == nil {
				return visit(at, n, intact)
			}
		}

		for _, c := range children[startingChild(children, from):] {
			if bytes.Compare(c.first, to) >= 0 || !descend(c) {
				return false
			}
		}
		return true
	}
	if r.root.size > 0 {
		descend(nodeRange{ref: r.root, level: unknownLevel})
	}
}

// startingChild returns the position of the last child that is known to start at or before from. If
// there is none, it returns 0.
func startingChild(children []nodeRange, from []byte) (start int) {
	for i, c := range children {
		if c.first != nil && bytes.Compare(c.first, from) <= 0 {
			start = i
		}
	}
	return start
}

// read returns the bytes of a node even if they are damaged, or nil if they cannot be read. For a
// node that has been repaired in memory, it returns the repaired bytes. If the first read fails or
// has the wrong checksum, it reads once more, as File.fetch does.
func (r *Salvager) read(at ref, buffer *window) (n node, intact bool) {
	if n := r.patches[at]; n != nil || at.size == 0 {
		return n, n != nil
	}
	var err error
	for range 2 {
		n, err = buffer.read(r.file.fd, at)
		if err == nil && checksum(n) == at.sum {
			return n, true
		}
		buffer.empty()
	}
	if err != nil && err != io.EOF {
		r.ReadErr = err
	}
	return n, false
}

// children returns the children of the node n, whose place and range are in parent. It returns nil
// for a leaf, and for a damaged branch none of whose children can be found. If it can repair a
// damaged branch, it adds the repaired branch to r.patches.
func (r *Salvager) children(parent nodeRange, n node, intact bool) (all []nodeRange) {
	if parent.level == 0 || n == nil || (intact && n.level() == 0) {
		return nil
	}
	n = slices.Clone(n)
	if intact {
		all = n.childRanges()
	} else {
		all = r.childrenOfDamaged(parent, n)
		if all == nil {
			return nil
		}
	}
	setEnds(all, parent.end)
	r.cacheBranch(parent, all)
	return all
}

// childRanges returns the children of an intact branch. Their ends are not set yet.
func (n node) childRanges() (all []nodeRange) {
	for i := range n.count() {
		all = append(all, nodeRange{ref: n.child(i), level: n.level() - 1, first: n.key(i)})
	}
	return all
}

// childrenOfDamaged returns the children of the damaged branch n, or nil if it can find none. It
// may change n.
func (r *Salvager) childrenOfDamaged(parent nodeRange, n node) []nodeRange {
	// If only a few entries lead to no proven child, correct them with the help of the children.
	all, proven := r.provenChildren(parent, n)
	if proven > 0 && len(all)-proven <= 2*maxUncertainKeys {
		r.correctEntries(parent, n)
		all, proven = r.provenChildren(parent, n)
	}

	// Try to restore the whole branch by its checksum.
	if repaired := r.correctBranch(parent, n, proven); repaired != nil {
		r.patches[parent.ref] = repaired
		return repaired.childRanges()
	}

	// The proven children are all that is known.
	if proven == 0 {
		return nil
	}
	return all
}

// setEnds ends the range of each child at the next first key that is known. The last child ends at
// end.
func setEnds(all []nodeRange, end []byte) {
	for i, c := range slices.Backward(all) {
		all[i].end = end
		if c.first != nil {
			end = c.first
		}
	}
}

// cacheBranch caches the children of parent. If the cache is full, it empties the cache first.
func (r *Salvager) cacheBranch(parent nodeRange, all []nodeRange) {
	r.branchBytes += int(parent.size)
	if r.branchBytes > maxBranchBytes {
		clear(r.branches)
		r.branchBytes = int(parent.size)
	}
	r.branches[parent.ref] = all
}

// provenChildren returns the children of a damaged branch, and how many of them are proven. An
// entry is proven if the node that it points to has the entry's checksum and key. Each other entry
// gives a nodeRange without a ref.
func (r *Salvager) provenChildren(parent nodeRange, n node) (all []nodeRange, proven int) {
	var buffer window
	var last []byte
	for _, e := range n.guessEntries() {
		all = append(all, nodeRange{})
		if len(e.Value) != refBytes || bytes.Compare(e.Key, last) <= 0 {
			continue
		}
		at := readRef(e.Value)
		if !parent.mayHave(at) {
			continue
		}
		all[len(all)-1].hint = at
		child, intact := r.read(at, &buffer)
		if intact && child.wellFormed() && bytes.Equal(child.key(0), e.Key) {
			all[len(all)-1], last = nodeRange{ref: at, level: child.level(), first: e.Key}, e.Key
			proven++
		}
	}

	// If the last decoded entry does not end where the node ends, the node's count of entries is
	// damaged and too low. One more nodeRange without a ref stands for the children that
	// may follow.
	if proven > 0 && n.offset(len(all)) != len(n) {
		all = append(all, nodeRange{})
	}
	return all, proven
}

// mayHave reports whether child can be a child of p. A child is written before its parent, so it
// lies earlier in the file.
func (p nodeRange) mayHave(child ref) bool {
	return child.offset >= firstNode && child.size <= maxNode && child.offset <= p.offset-int64(child.size)
}

// correctEntries repairs entries of the damaged branch n in place. For each entry it tries the ref
// as it is, and then with each bit flipped, until the ref leads to an intact child. It then takes
// the entry's key from that child. This leaves fewer flipped bits for correctBranch to find.
func (r *Salvager) correctEntries(parent nodeRange, n node) {
	var buffer window
	for _, e := range n.guessEntries() {
		if len(e.Value) != refBytes || r.tryRef(parent, e, e.Value, &buffer) {
			continue
		}
		for bit := range 8 * refBytes {
			if r.tryRef(parent, e, flipped(e.Value, []int{bit}), &buffer) {
				break
			}
		}
	}
}

// tryRef reports whether the encoded ref leads to an intact child that fits the entry e. If so, it
// overwrites e with that child's key and ref. e points into the branch, so this repairs the branch.
func (r *Salvager) tryRef(parent nodeRange, e Entry, encoded []byte, buffer *window) bool {
	at := readRef(encoded)
	if !parent.mayHave(at) {
		return false
	}
	child, intact := r.read(at, buffer)
	if !intact || !child.wellFormed() || len(child.key(0)) != len(e.Key) {
		return false
	}
	copy(e.Key, child.key(0))
	copy(e.Value, encoded)
	return true
}

// correctBranch returns the damaged branch n with its flipped bits restored, or nil. provenBefore
// is the number of proven children of the uncorrected n.
//
// A wrong correction can match the checksum by chance, but it then breaks an entry. So a correction
// of one bit is accepted only if it keeps the number of proven children, and a correction of two
// bits only if it raises that number.
func (r *Salvager) correctBranch(parent nodeRange, n node, provenBefore int) node {
	for corrected, bits := range n.corrections(parent.sum) {
		_, proven := r.provenChildren(parent, corrected)
		needed := provenBefore + len(bits) - 1
		if corrected.level() > 0 && proven >= needed {
			return corrected
		}
	}
	return nil
}

// guessEntries decodes a node that may be damaged. An entry that makes no sense is left zero.
//
// A node begins with a head of nodeHead bytes, which has its level and its count of entries. Then
// come count+1 offsets of 4 bytes each, and then the entries. Entry i lies between offsets i and
// i+1, so the last offset is the size of the node.
func (n node) guessEntries() []Entry {
	// The smallest node has its head and two offsets.
	if len(n) < nodeHead+8 {
		return nil
	}
	count, found := n.guessCount()
	if !found {
		return nil
	}

	entries := make([]Entry, count)
	for i := range entries {
		begin, end := n.offset(i), n.offset(i+1)
		if begin < nodeHead+8 || begin >= end || end > len(n) {
			continue
		}
		// An entry begins with the length of its key. Decode the entry only if that key fits
		// into it.
		if size, skip := binary.Uvarint(n[begin:end]); skip > 0 && size <= uint64(end-begin-skip) {
			entries[i].Key, entries[i].Value = n.entry(i)
		}
	}
	return entries
}

// guessCount returns the number of entries of a node whose stored count may be damaged.
//
// The first offset implies a count too, since the entries begin right after the offsets. That count
// is used if the stored one is impossible, or if it leads to a correct last offset.
func (n node) guessCount() (count int, found bool) {
	stored := n.count()
	implied := (n.offset(0)-nodeHead)/4 - 1
	if n.canHold(implied) && (!n.canHold(stored) || n.offset(implied) == len(n)) {
		return implied, true
	}
	return stored, n.canHold(stored)
}

// canHold reports whether n may have count entries. Their offsets, of 4 bytes each, must fit in it.
func (n node) canHold(count int) bool {
	return count > 0 && count < (len(n)-nodeHead)/4 && count <= maxPending
}

// wellFormed reports whether n has the structure of a valid node: its keys ascend, each value of a
// branch is a ref, and its count and offsets agree with its size.
func (n node) wellFormed() bool {
	entries := n.guessEntries()
	var last []byte
	for _, e := range entries {
		if bytes.Compare(e.Key, last) <= 0 || (n.level() > 0 && len(e.Value) != refBytes) {
			return false
		}
		last = e.Key
	}
	return len(entries) > 0 &&
		len(entries) == n.count() &&
		n.offset(0) == nodeHead+4*(len(entries)+1) &&
		n.offset(len(entries)) == len(n)
}
