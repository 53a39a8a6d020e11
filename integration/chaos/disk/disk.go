package disk

import (
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"sync"
	"time"
)

// Capacity is the size of a mounted disk in bytes. The disk is kept in memory, but uses only as
// much as has been written.
const Capacity = 4 << 30

var (
	// ErrNoFUSE means that FUSE is not available. Mount wraps it on a machine that cannot mount. A
	// plain disk returns it for a fault that only a mounted disk can inject.
	ErrNoFUSE = errors.New("power cuts and slow, hung, full or failing disks are left out, because they need root and /dev/fuse")
	// ErrNoFile is wrapped by the error of Flip and Cut if the disk has no non-empty file of the
	// requested Kind.
	ErrNoFile = errors.New("no such file to damage")
)

// Calls is a set of the kinds of calls that Fail can fail.
type Calls uint8

// The kinds of calls.
const (
	Reads  Calls = 1 << iota // reading a file, also through a memory mapping
	Writes                   // writing a file, and changing sizes and names
	Syncs                    // syncing a file or a directory
)

// Stats counts the calls to a disk since Mount, so that a test can tell whether a fault has
// affected any call. For a plain disk all counts are zero.
type Stats struct {
	Reads, Writes, Syncs int64 // calls that reached the disk; the kernel's cache answers most reads
	Delayed, Hung        int64 // calls that Slow and Hang held up
	Failed, Refused      int64 // calls that got EIO from Fail, and calls that got ENOSPC
	UsedBytes            int64
}

// Disk is one node's disk in a chaos run, with methods that inject faults. A data directory may be
// Dir itself or lie below it. The methods are safe for concurrent use. In their comments, "the
// process" is the node that uses the disk.
//
// There are two sorts of disks:
//
//   - A mounted disk (Mount) is a FUSE file system. Its files are in memory, in a volume that knows
//     what has been synced. Each read, write and sync first passes a gate, which can delay, block
//     or fail it. Such a disk supports every fault.
//   - A plain disk (Plain) is an ordinary directory, for machines without FUSE. Its files can only
//     be damaged or wiped.
//
// The faults Slow, Hang, Fill and Fail can be combined. They last until Heal, even across PowerCut
// and Wipe. A Kind selects a sort of file in a data directory, such as the log.
type Disk struct {
	dir   string
	store store
	mount *mount // nil for a plain disk

	mu  sync.Mutex // serializes the calls that use rng or change files
	rng *rand.Rand
}

// store is where a Disk keeps its files: a volume or a plain directory. Paths are relative to the
// disk's root.
type store interface {
	// list returns the regular files that are not empty, always in the same order.
	list() ([]string, error)
	// edit calls change with the file at path and its size. The changes are durable, and bypass
	// all faults.
	edit(path string, change func(f rawFile, size int64) error) error
	wipe() error
	copyTo(dir string) error
}

// rawFile gives direct access to a file's bytes, without passing the injected faults.
type rawFile interface {
	io.ReaderAt
	io.WriterAt
	Truncate(size int64) error
}

// Mount makes dir if it is missing, and mounts an empty disk there. The seed determines all random
// choices of the faults. If this process cannot mount, the error wraps ErrNoFUSE and gives
// the reason.
func Mount(dir string, seed uint64) (*Disk, error) {
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return nil, err
	}
	m, err := newMount(dir, seed)
	if err != nil {
		return nil, err
	}
	return &Disk{dir: dir, store: m, mount: m, rng: rand.New(rand.NewPCG(seed, 0))}, nil
}

// Plain makes dir if it is missing, and returns it as a disk. PowerCut, Slow, Hang, Fill and Fail
// return ErrNoFUSE there.
func Plain(dir string, seed uint64) (*Disk, error) {
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return nil, err
	}
	return &Disk{dir: dir, store: plain(dir), rng: rand.New(rand.NewPCG(seed, 0))}, nil
}

// Dir returns the root of the disk.
func (d *Disk) Dir() string { return d.dir }

// Mounted reports whether the disk came from Mount, and so supports every fault.
func (d *Disk) Mounted() bool { return d.mount != nil }

// PowerCut discards a random part of what was not synced, and returns a description of how much.
// Kill the process first and wait for its end: files that are still open are unusable afterwards.
// The comment on the type volume says what may be lost.
func (d *Disk) PowerCut() (string, error) {
	if d.mount == nil {
		return "", ErrNoFUSE
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.mount.powerCut(d.rng)
}

// Slow delays each write and each sync.
func (d *Disk) Slow(delay time.Duration) error {
	return d.set(func(f *faults) { f.delay = delay })
}

// SetSyncTime makes each sync take the time t, as on a network disk. It is not a fault, so Heal
// does not undo it.
func (d *Disk) SetSyncTime(t time.Duration) error {
	return d.set(func(f *faults) { f.syncTime = t })
}

// Hang blocks writes, syncs and the reads that miss the kernel's cache. A process that is killed
// meanwhile still dies, and its blocked calls have no effect. To detect the kill, the disk reads
// /proc, which must belong to this process's PID namespace.
func (d *Disk) Hang() error {
	// Taking d.mu waits for any method that is emptying the kernel's cache. That method would
	// otherwise block on a hung call.
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.set(func(f *faults) { f.hung = true })
}

// Fill takes away all free space except for leave bytes, as another program would. Statfs reports
// the rest, and growth beyond it gets ENOSPC. Overwriting still works, and the space of deleted
// files can be used again.
func (d *Disk) Fill(leave int64) error {
	if d.mount == nil {
		return ErrNoFUSE
	}
	d.mount.volume.fill(leave)
	return nil
}

// Fail answers all calls of these kinds with EIO. A failed write changes nothing. A failed sync of
// a file loses about half of the pages that it should have written, and no later sync brings them
// back. As on Linux, the kernel's cache may go on showing them, also to the next process. For Reads
// that cache is emptied, so a process that touches a mapped file gets SIGBUS.
func (d *Disk) Fail(calls Calls) error {
	if err := d.set(func(f *faults) { f.failing |= calls }); err != nil || calls&Reads == 0 {
		return err
	}
	return d.DropCache()
}

// Heal ends Slow, Hang, Fill and Fail, and lets blocked calls continue. It does not repair damaged
// files. It also drops the pages that the kernel has cached.
func (d *Disk) Heal() {
	if d.mount == nil {
		return
	}
	d.mount.gate.set(func(f *faults) { *f = faults{syncTime: f.syncTime} })
	d.mount.volume.fill(Capacity)
	d.mu.Lock()
	defer d.mu.Unlock()
	_ = d.mount.dropPages() // fails only once the disk is unmounted, and then nothing is cached
}

// Flip inverts one bit in a file of the given kind. It aims at bytes that hold data, not at unused
// space. It returns a description of the bit, which begins with the file's path below Dir. The
// process may be running, and reads the wrong bit from then on. If there is no such file, the error
// wraps ErrNoFile.
func (d *Disk) Flip(kind Kind) (string, error) { return d.damage(d.store, kind, nil, flip) }

// FlipIn is like Flip, but picks a file whose bytes in use contain text, and inverts a bit of
// that text.
func (d *Disk) FlipIn(kind Kind, text []byte) (string, error) {
	return d.damage(d.store, kind, text, flip)
}

// Cut shortens a file of the kind so that bytes in use are lost, and is otherwise like Flip. A
// running process that has mapped the file gets SIGBUS or zeros when it touches the lost part.
func (d *Disk) Cut(kind Kind) (string, error) { return d.damage(d.store, kind, nil, cut) }

// Wipe empties the disk permanently. The process must have ended.
func (d *Disk) Wipe() error {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.store.wipe()
}

// CopyTo copies all files, synced or not, into dir, which it makes. No fault applies to it. The
// copy of a mounted disk shows one moment even if the process runs. That of a plain disk does so
// only if the process has ended.
func (d *Disk) CopyTo(dir string) error {
	d.mu.Lock()
	defer d.mu.Unlock()
	if err := d.store.copyTo(dir); err != nil {
		return fmt.Errorf("copy disk %s: %w", d.dir, err)
	}
	return nil
}

// Stats returns the counts so far.
func (d *Disk) Stats() Stats {
	if d.mount == nil {
		return Stats{}
	}
	stats := d.mount.gate.counts()
	stats.UsedBytes, stats.Refused = d.mount.volume.usage()
	return stats
}

// Largest returns the size of the largest file of the kind. For a plain disk it is 0.
func (d *Disk) Largest(kind Kind) (size int64) {
	if d.mount == nil {
		return 0
	}
	v := d.mount.volume
	v.mu.Lock()
	defer v.mu.Unlock()
	walk(v.root, "", func(path string, n *node) {
		if n.size > size && kinds[kind].path.MatchString(path) {
			size = n.size
		}
	})
	return size
}

// Close unmounts the disk, whose files are then gone. Calls of a process that still uses it fail. A
// plain disk keeps its files.
func (d *Disk) Close() error {
	if d.mount == nil {
		return nil
	}
	d.Heal()
	return d.mount.close()
}

func (d *Disk) set(change func(*faults)) error {
	if d.mount == nil {
		return ErrNoFUSE
	}
	d.mount.gate.set(change)
	return nil
}
