package tree

import (
	"bytes"
	"errors"
	"fmt"
	"iter"
	"os"

	"flotilla/internal/sys/pagecache"
)

const (
	// maxPatchBytes bounds the total size of the repaired nodes that are held in memory.
	maxPatchBytes = 16 << 20
	// maxUnrepairedLeaves is the number of unrepaired nodes after which Patch stops asking the
	// Donors. A file with that much damage is better rebuilt as a whole.
	maxUnrepairedLeaves = 256
)

// Donors gives Patch access to other files that have mostly the same entries, such as the files of
// other replicas. Each such file is a donor. A node that is rebuilt from a donor's entries is used
// only if it has the right checksum.
type Donors struct {
	// Fetch yields one list for each donor in turn, with that donor's entries for from <= key < to.
	// size is roughly how many bytes the caller expects.
	Fetch func(from, to []byte, size int) iter.Seq[[]Entry]
	// Payload returns how many bytes at the end of an entry's value are equal in all files that
	// have the key. The bytes before them may differ between files, so a donor's may not be those
	// that the damaged leaf had. The repair may have to guess them, and test each guess against the
	// leaf's checksum. It never guesses the payload.
	Payload func(Entry) int
	// Wait is called with the size of each node before the node is read, and may block to slow the
	// work down. If it returns an error, Patch ends with that error.
	Wait func(bytes int) error
}

// Patch reads all nodes, and restores the original bytes of the damaged ones. It returns how many
// it has repaired, and how many are left damaged.
//
// The file holds a tree, in which each branch has a ref to each child: its offset, size and
// checksum. So the checksum of a damaged node is known, and a reconstruction can be tested against
// it. A reconstruction that passes is a patch. A branch is repaired from its own damaged bytes (see
// Salvager), and a leaf from the entries that the donors have in its range of keys.
//
// If sync is nil, Patch keeps the patches in memory, where Scan finds them. Otherwise it writes
// them to the file, calls sync, and reads them back from the disk. A patch has the node's original
// bytes, so a crash leaves the node either repaired or still damaged.
func (r *Salvager) Patch(donors Donors, sync func(*os.File) error) (repaired, left int, err error) {
	p := patcher{
		Salvager: r,
		donors:   donors,
		sync:     sync,
		check:    check{file: r.file, disk: pagecache.NewUncachedReader(r.file.fd, r.file.path)},
	}
	// A root of size 0 is the empty tree. Otherwise begin at the root, whose height in the tree
	// (level) is not known yet.
	if r.root.size > 0 {
		err = p.visit(nodeRange{ref: r.root, level: unknownLevel, end: []byte{0xff}})
	}
	err = errors.Join(err, p.store())
	return p.repaired, p.unrepaired, err
}

// patcher is the state of one Patch. A patch is the original bytes of a damaged node, and is kept
// in Salvager.patches until store writes it. repaired and unrepaired count damaged nodes, and
// unstoredBytes is the size of the patches that are not written yet.
type patcher struct {
	*Salvager
	donors                              Donors
	sync                                func(*os.File) error
	check                               check
	repaired, unrepaired, unstoredBytes int
}

// visit repairs the given node, if it is damaged, and then all nodes below it.
func (p *patcher) visit(at nodeRange) error {
	if err := p.donors.Wait(int(at.size)); err != nil {
		return err
	}
	n, intact := p.fetch(at.ref)
	children := p.children(at, n, intact) // this repairs a damaged branch, if it can
	if !intact && children == nil {
		p.repairLeaf(at, n)
	}

	if patch := p.patches[at.ref]; patch != nil {
		if err := p.countPatch(patch); err != nil {
			return err
		}
	} else if !intact {
		p.unrepaired++
	}

	for _, child := range children {
		if err := p.visit(child); err != nil {
			return err
		}
	}
	return nil
}

// repairLeaf tries to put a damaged node together from the donors' entries, and keeps the result as
// a patch. No children of the node were found, so it is probably a leaf.
func (p *patcher) repairLeaf(at nodeRange, damaged node) {
	isBranch := at.level > 0
	// A placeholder stands for those children of a damaged branch that could not be located.
	isPlaceholder := at.size == 0
	if isBranch || isPlaceholder {
		return
	}
	if p.unrepaired >= maxUnrepairedLeaves || p.unstoredBytes >= maxPatchBytes {
		return
	}
	if leaf := reconstructLeaf(at, bytes.Clone(damaged), p.donors); leaf != nil {
		p.patches[at.ref] = leaf
	}
}

// countPatch counts a repaired node, and stores the patches once they take too much memory.
func (p *patcher) countPatch(patch node) error {
	p.repaired++
	p.unstoredBytes += len(patch)
	if p.unstoredBytes < maxPatchBytes {
		return nil
	}
	return p.store()
}

// fetch returns the bytes of a node, and whether they are intact, as Salvager.read does. If
// the patches go to the file, it first reads the node from the disk itself, bypassing the page
// cache (p.check). A node that is damaged on the disk but intact in the page cache becomes a patch,
// and so is written again.
func (p *patcher) fetch(at ref) (n node, intact bool) {
	if p.sync == nil || at.size == 0 {
		return p.read(at, &p.leaves)
	}
	if n, err := p.check.fetch(at, &p.check.leaves); err == nil {
		return n, true
	}
	n, intact = p.read(at, &p.leaves)
	if intact {
		p.patches[at] = bytes.Clone(n)
	}
	return n, intact
}

// store writes the patches to the file, syncs it, and verifies them by reading them from the disk.
// It then drops them from memory. It does nothing if p.sync is nil.
func (p *patcher) store() error {
	if p.sync == nil || len(p.patches) == 0 {
		return nil
	}
	for at, n := range p.patches {
		if _, err := p.file.fd.WriteAt(n, at.offset); err != nil {
			return err
		}
	}

	if err := p.sync(p.file.fd); err != nil {
		return err
	}
	disk := pagecache.NewUncachedReader(p.file.fd, p.file.path)
	for at, want := range p.patches {
		if got, err := new(window).read(disk, at); err != nil {
			return err
		} else if !bytes.Equal(got, want) {
			return p.file.damage(at, fmt.Errorf("after it was written again, %w", errChecksum))
		}
	}
	clear(p.patches)
	// Also drop the read-ahead buffer, which may still hold the damaged bytes.
	p.unstoredBytes, p.leaves = 0, window{}
	return nil
}
