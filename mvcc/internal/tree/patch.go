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
	// maxPatchBytes bounds the repaired nodes in memory.
	maxPatchBytes = 16 << 20
	// maxUnrepairedLeaves is the number of unrepaired nodes after which the donors are no longer
	// asked. A file with that much damage is better rebuilt as a whole.
	maxUnrepairedLeaves = 256
)

// Donors gives Patch access to other files with much the same entries, such as those of other
// replicas. Their data is used only if the result has the right checksum.
type Donors struct {
	// Fetch yields, for one donor after the other, its entries with from <= key < to. The caller
	// expects about size bytes.
	Fetch func(from, to []byte, size int) iter.Seq[[]Entry]
	// Payload returns how many bytes at the end of a value are equal in all files that have the
	// key. The bytes before them may differ between files, so the repair of a leaf may have to
	// guess those. It never guesses the payload.
	Payload func(Entry) int
	// Wait is called with the size of each node. Its error ends the work.
	Wait func(bytes int) error
}

// Patch reads all nodes, and restores the original bytes of the damaged ones. It returns how many
// it has repaired, and how many are left damaged.
//
// The file holds a tree, in which each branch has a ref to each child: its offset, size and
// checksum. So the checksum of a damaged node is known, and a reconstruction can be tested against
// it. A reconstruction that passes is a patch. A branch is repaired from its own remains (see
// Salvager), and a leaf from the entries that the donors have in its range of keys.
//
// With a nil sync, Patch keeps the patches in memory, where Scan finds them. Otherwise it writes
// them to the file, and reads them back from the disk. A patch has the node's original bytes, so a
// crash leaves the node either repaired or still damaged.
func (r *Salvager) Patch(donors Donors, sync func(*os.File) error) (repaired, left int, err error) {
	p := patcher{
		Salvager: r,
		donors:   donors,
		sync:     sync,
		check:    check{file: r.file, disk: pagecache.NewUncachedReader(r.file.fd, r.file.path)},
	}
	// A root of size 0 is the empty tree.
	if r.root.size > 0 {
		err = p.visit(nodeRange{ref: r.root, level: unknownLevel, end: []byte{0xff}})
	}
	err = errors.Join(err, p.store())
	return p.repaired, p.left, err
}

// patcher is the state of one Patch. A patch is the original bytes of a damaged node, and is kept
// in Salvager.patches until store writes it. left counts the nodes that could not be repaired, and
// bytes is the size of the patches that are not stored yet.
type patcher struct {
	*Salvager
	donors                Donors
	sync                  func(*os.File) error
	check                 check
	repaired, left, bytes int
}

// visit repairs the node at, if it is damaged, and then all nodes below it.
func (p *patcher) visit(at nodeRange) error {
	if err := p.donors.Wait(int(at.size)); err != nil {
		return err
	}
	n, intact := p.fetch(at.ref)
	children := p.children(at, n, intact) // this repairs a damaged branch, if it can
	// A damaged leaf is put together from the donors' entries. A node may be a leaf if it has no
	// children, and its level is 0 or unknown (negative). A size of 0 stands for children of a
	// damaged branch that could not be located, and those cannot be repaired.
	mayBeLeaf := children == nil && at.size > 0 && at.level <= 0
	withinLimits := p.left < maxUnrepairedLeaves && p.bytes < maxPatchBytes
	if !intact && mayBeLeaf && withinLimits {
		if leaf := reconstructLeaf(at, bytes.Clone(n), p.donors); leaf != nil {
			p.patches[at.ref] = leaf
		}
	}

	if patch := p.patches[at.ref]; patch != nil {
		p.repaired++
		p.bytes += len(patch)
		if p.bytes >= maxPatchBytes {
			if err := p.store(); err != nil {
				return err
			}
		}
	} else if !intact {
		p.left++
	}

	for _, child := range children {
		if err := p.visit(child); err != nil {
			return err
		}
	}
	return nil
}

// fetch is Salvager.read. If the patches go to the file, it also checks the disk itself: a node
// that is intact only in the page cache becomes a patch, and so is written again.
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

// store moves the patches from memory to the disk.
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
	p.bytes, p.leaves = 0, window{}
	return nil
}
