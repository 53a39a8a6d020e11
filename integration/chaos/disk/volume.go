package disk

import (
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"math/rand/v2"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"
)

// rootID is the number that FUSE gives the root.
const rootID = 1

// node is a file or a directory of a volume, like an inode. It is not a node of the cluster.
type node struct {
	id       uint64 // the kernel's id and the inode number; never reused
	mode     uint32 // type and permissions
	uid, gid uint32
	modified time.Time
	links    uint32 // the number of names that refer to the node
	lookups  uint64 // references that the kernel holds

	entries map[string]*node // a directory's children by name; nil for a file
	content                  // a file's size and bytes, both current and as of the last sync
}

func (n *node) isDir() bool { return n.entries != nil }

// volume is a tree of files in memory that can simulate a power cut. The flotilla processes under
// test use it through FUSE. If a cut lost more than POSIX allows, the tests would blame flotilla
// for losses that no real disk causes. So a cut follows these rules.
//
// What a power cut never loses:
//   - The bytes and the size that a file had at its last successful fsync or fdatasync, unless they
//     were changed since.
//   - The names that a directory had at its last successful fsync, unless they were changed since.
//
// What it may lose, each by a seeded random choice:
//   - A sector of 512 bytes that was written since the last sync is wholly old or wholly new,
//     whatever becomes of the others. So a longer write may be torn, and a write may survive
//     although an earlier one is lost.
//   - A file that grew has its old size, its new one, or a multiple of 512 between them. Lost
//     sectors in the added part read as zeros.
//   - A file that was shortened may have its old size and its old end again.
//   - A create, mkdir, link, rename, unlink or rmdir is undone, whole. Syncing a file does not make
//     its name durable, nor does syncing a directory make the directory's own name durable. A name
//     may survive without the bytes of its file.
//
// A change of a name or of a file survives only if the earlier changes of the same name or file do.
// A change that removes or renames a directory, or moves a file between two directories, survives
// only with all earlier changes of any names. Such a change has needsAllEarlier set. Permissions
// and times are durable immediately.
//
// A failed sync behaves as on Linux. Some of the file's changed pages are not written, and never
// will be unless they are written to again. The kernel's cache shows their new bytes until it drops
// them or the power is cut.
type volume struct {
	// mu guards the volume and all its nodes. The methods of the type fuseHandler, which answers
	// the requests of FUSE, take it before they call the methods here. The methods that a Disk
	// calls directly, such as powerCut, take it themselves.
	mu     sync.Mutex
	root   *node
	nodes  map[uint64]*node // the nodes that the kernel knows, by id
	lastID uint64
	// pending has the changes of names that are not durable yet.
	pending nameChanges
	// rng decides what failed syncs lose. It is separate from the Disk's generator, because the
	// number of failed syncs depends on timing and must not shift the Disk's choices.
	rng *rand.Rand

	used, limit int64 // the bytes in use, and the most that may be in use
	refused     int64 // the number of calls that got ENOSPC
}

func newVolume(seed uint64) *volume {
	root := &node{
		id:       rootID,
		mode:     syscall.S_IFDIR | 0o700,
		uid:      uint32(os.Geteuid()),
		gid:      uint32(os.Getegid()),
		modified: time.Now(),
		links:    1,
		entries:  map[string]*node{},
	}
	return &volume{
		root:   root,
		nodes:  map[uint64]*node{rootID: root},
		lastID: rootID,
		rng:    rand.New(rand.NewPCG(seed, 1)),
		limit:  Capacity,
	}
}

func (v *volume) free() int64 { return max(v.limit-v.used, 0) }

// checkSpace returns ENOSPC unless this many bytes are free.
func (v *volume) checkSpace(bytes int64) syscall.Errno {
	if bytes > v.free() {
		v.refused++
		return syscall.ENOSPC
	}
	return 0
}

// create makes a file or a directory, as mode says.
func (v *volume) create(dir *node, name string, mode uint32) (*node, syscall.Errno) {
	v.lastID++
	n := &node{id: v.lastID, mode: mode, modified: time.Now()}
	if mode&syscall.S_IFMT == syscall.S_IFDIR {
		n.entries = map[string]*node{}
	}
	return n, v.link(dir, name, n)
}

func (v *volume) link(dir *node, name string, n *node) syscall.Errno {
	if dir.entries[name] != nil {
		return syscall.EEXIST
	}
	// A name takes no space here, but a full disk refuses a new one.
	if errno := v.checkSpace(1); errno != 0 {
		return errno
	}
	v.apply(nameChange{bindings: []binding{{dir: dir, name: name, after: n}}})
	return 0
}

// remove serves both unlink and rmdir. The kernel has already checked that the call fits the type
// of the node. It checks that for a rename too.
func (v *volume) remove(dir *node, name string) syscall.Errno {
	n := dir.entries[name]
	switch {
	case n == nil:
		return syscall.ENOENT
	case len(n.entries) > 0:
		return syscall.ENOTEMPTY
	}
	v.apply(nameChange{bindings: []binding{{dir: dir, name: name, before: n}}, needsAllEarlier: n.isDir()})
	return 0
}

func (v *volume) rename(dir *node, name string, newDir *node, newName string) syscall.Errno {
	n := dir.entries[name]
	replaced := newDir.entries[newName]
	switch {
	case n == nil:
		return syscall.ENOENT
	case n == replaced:
		return 0
	case replaced != nil && len(replaced.entries) > 0:
		return syscall.ENOTEMPTY
	}
	v.apply(nameChange{
		bindings: []binding{
			{dir: newDir, name: newName, before: replaced, after: n},
			{dir: dir, name: name, before: n},
		},
		needsAllEarlier: n.isDir() || dir != newDir,
	})
	return 0
}

// apply carries out a change of names, and records it as not yet durable. Each binding of the
// change makes one name refer to the node after in place of the node before, where nil means that
// the name does not exist.
func (v *volume) apply(c nameChange) {
	c.at = time.Now()
	for _, b := range c.bindings {
		b.set(b.after)
		b.dir.modified = c.at
		if b.after != nil {
			b.after.links++
		}
		if b.before != nil {
			b.before.links--
			v.release(b.before)
		}
	}
	v.pending.add(c)
}

// release gives back the space of a node that has no name and is not open.
func (v *volume) release(n *node) {
	if n.links == 0 && n.lookups == 0 {
		v.used -= n.space()
	}
}

// trackSpace calls change, which modifies n's content, and updates v.used by the space that n has
// gained or lost.
func (v *volume) trackSpace(n *node, change func()) {
	before := n.space()
	change()
	v.used += n.space() - before
}

func (v *volume) write(n *node, b []byte, at int64) syscall.Errno {
	if errno := v.checkSpace(n.growth(at, len(b))); errno != 0 {
		return errno
	}
	v.trackSpace(n, func() { n.write(b, at) })
	n.modified = time.Now()
	return 0
}

// truncate sets the size of n. It needs no free space, because a file that grows this way gets
// a hole.
func (v *volume) truncate(n *node, size int64) {
	v.trackSpace(n, func() { n.truncate(size) })
	n.modified = time.Now()
}

func (v *volume) sync(n *node) {
	if n.isDir() {
		v.pending.sync(n)
	} else {
		n.sync()
	}
}

// walk visits all names below dir in their order, a directory before its entries.
func walk(dir *node, prefix string, visit func(path string, n *node)) {
	for _, name := range slices.Sorted(maps.Keys(dir.entries)) {
		n, p := dir.entries[name], path.Join(prefix, name)
		visit(p, n)
		walk(n, p, visit)
	}
}

// tally counts things that were not synced, and those of them that a power cut forgot.
type tally struct{ unsynced, forgotten int }

func (t *tally) count(unsynced, forgotten bool) {
	if unsynced {
		t.unsynced++
		if forgotten {
			t.forgotten++
		}
	}
}

func (t tally) String() string { return fmt.Sprintf("%d of %d", t.forgotten, t.unsynced) }

// losses counts what one power cut has forgotten.
type losses struct{ sectors, sizes, names tally }

func (l losses) String() string {
	return fmt.Sprintf("forgot %v sectors, %v sizes and %v changes of names that were not synced",
		l.sectors, l.sizes, l.names)
}

// powerCut forgets some of the unsynced changes, within the rules described at volume. Each cut
// first draws the probability with which a change survives, because some bugs show only if nearly
// everything survives, and others only if nothing does.
func (v *volume) powerCut(rng *rand.Rand) (lost losses) {
	v.mu.Lock()
	defer v.mu.Unlock()
	chance := []float64{0, 0.2, 0.5, 0.5, 0.9}[rng.IntN(5)]
	v.pending.powerCut(rng, chance, &lost)
	walk(v.root, "", func(_ string, n *node) { n.powerCut(rng, chance, &lost) })
	v.renumber()
	return lost
}

// wipe removes all files, as if the disk had been replaced with an empty one.
func (v *volume) wipe() {
	v.mu.Lock()
	defer v.mu.Unlock()
	v.root.entries, v.pending = map[string]*node{}, nil
	v.renumber()
}

// renumber is called after a power cut or a wipe. It recounts links and space, and gives each node
// a new id. The kernel caches pages by id, so with new ids its cache cannot bring back forgotten
// bytes. Files that are still open keep their old ids, which refer to no node.
func (v *volume) renumber() {
	v.nodes, v.used = map[uint64]*node{rootID: v.root}, 0
	earlier := v.lastID
	walk(v.root, "", func(_ string, n *node) {
		// A file with several names is visited once for each, and gets its new id at the
		// first visit.
		if n.id <= earlier {
			v.lastID++
			n.id, n.links, n.lookups = v.lastID, 0, 0
			v.used += n.space()
		}
		n.links++
	})
}

func (v *volume) rootNames() []string {
	v.mu.Lock()
	defer v.mu.Unlock()
	return slices.Collect(maps.Keys(v.root.entries))
}

// known returns the ids of the nodes that the kernel knows.
func (v *volume) known() []uint64 {
	v.mu.Lock()
	defer v.mu.Unlock()
	return slices.Collect(maps.Keys(v.nodes))
}

// fill simulates a nearly full disk: it sets the limit so that only leave bytes are free.
// fill(Capacity) makes the whole disk available again.
func (v *volume) fill(leave int64) {
	v.mu.Lock()
	defer v.mu.Unlock()
	v.limit = min(v.used+min(max(leave, 0), Capacity), Capacity)
}

func (v *volume) usage() (used, refused int64) {
	v.mu.Lock()
	defer v.mu.Unlock()
	return v.used, v.refused
}

// list returns the paths of the files that are not empty.
func (v *volume) list() (paths []string) {
	v.mu.Lock()
	defer v.mu.Unlock()
	walk(v.root, "", func(path string, n *node) {
		if n.size > 0 {
			paths = append(paths, path)
		}
	})
	return paths
}

// edit calls change with the raw bytes and the size of the file at path, so that change can damage
// the file. It returns the file's id.
func (v *volume) edit(path string, change func(rawFile, int64) error) (id uint64, err error) {
	v.mu.Lock()
	defer v.mu.Unlock()
	n := v.root
	for name := range strings.SplitSeq(path, "/") {
		n = n.entries[name]
		if n == nil {
			return 0, fs.ErrNotExist
		}
	}
	// n.onlyInCache has the pages that a failed sync has lost, but that the kernel's cache may
	// still show. Forget them, because the file will be dropped from that cache. The caller
	// normally does that immediately. Disk.Rot leaves it for later.
	n.onlyInCache = nil
	v.trackSpace(n, func() { err = change(rawContent{&n.content}, n.size) })
	return n.id, err
}

func (v *volume) copyTo(dir string) error {
	v.mu.Lock()
	defer v.mu.Unlock()
	err := os.MkdirAll(dir, 0o700)
	walk(v.root, "", func(path string, n *node) {
		if err == nil {
			err = n.copyTo(filepath.Join(dir, path))
		}
	})
	return err
}

// copyTo copies n to path on the real file system. It keeps holes, and the time of the last change,
// which flotilla's offline commands report.
func (n *node) copyTo(path string) error {
	perm := fs.FileMode(n.mode).Perm()
	if n.isDir() {
		return os.MkdirAll(path, perm)
	}
	f, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE|os.O_EXCL, perm)
	if err != nil {
		return err
	}
	for _, number := range slices.Sorted(maps.Keys(n.pages)) {
		if _, err := f.WriteAt(n.pages[number][:], number*pageSize); err != nil {
			return errors.Join(err, f.Close())
		}
	}
	return errors.Join(f.Truncate(n.size), f.Close(), os.Chtimes(path, n.modified, n.modified))
}
