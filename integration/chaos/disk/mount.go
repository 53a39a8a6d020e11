package disk

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"sync"

	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"
)

// maxRequest is the largest read or write, in bytes, that the kernel passes to this file system.
// The kernel splits longer ones.
const maxRequest = 128 << 10

// mount is a simulated disk that is mounted at a directory through FUSE. Its files are in volume,
// which keeps them in memory and knows what a power cut may lose. Each read, write and sync first
// passes gate, which delays or fails it according to the current faults.
//
// The kernel caches the names and pages of the files. So a method that changes the volume directly,
// such as powerCut, wipe or edit, must then make the kernel drop what it has cached. The kernel
// knows each file or directory by an id, its inode number.
//
// The caller holds the lock of the Disk that owns the mount for all methods but close.
type mount struct {
	volume *volume
	gate   *gate
	server *fuse.Server
	stale  []uint64 // ids of the files whose pages the kernel has yet to drop
	close  func() error
}

// newMount mounts an empty volume at dir, and starts serving it.
//
// It calls mount(2) itself. The option DirectMount of go-fuse does the same, but lets child
// processes inherit /dev/fuse. A flotilla process would then keep the FUSE connection of its own
// disk open after this process has died, and wait for an answer for ever.
func newMount(dir string, seed uint64) (*mount, error) {
	fd, err := unix.Open("/dev/fuse", unix.O_RDWR|unix.O_CLOEXEC, 0)
	if err != nil {
		return nil, fmt.Errorf("%w: open /dev/fuse: %w", ErrNoFUSE, err)
	}

	options := fmt.Sprintf("fd=%d,rootmode=%o,user_id=%d,group_id=%d,max_read=%d,allow_other,default_permissions",
		fd, unix.S_IFDIR, os.Geteuid(), os.Getegid(), maxRequest)
	if err := unix.Mount("chaos", dir, "fuse.chaos", unix.MS_NOSUID|unix.MS_NODEV, options); err != nil {
		return nil, errors.Join(fmt.Errorf("%w: mount %s: %w", ErrNoFUSE, dir, err), unix.Close(fd))
	}

	// MNT_FORCE ends the FUSE connection, even if files are open or other namespaces have copies of
	// the mount.
	unmount := func() error {
		if err := unix.Unmount(dir, unix.MNT_FORCE|unix.MNT_DETACH); err != nil {
			return fmt.Errorf("unmount %s: %w", dir, err)
		}
		return nil
	}
	m := &mount{volume: newVolume(seed), gate: newGate()}
	k := &fuseHandler{
		RawFileSystem: fuse.NewDefaultRawFileSystem(),
		volume:        m.volume,
		gate:          m.gate,
		listings:      map[uint64][]fuse.DirEntry{},
	}
	m.server, err = fuse.NewServer(k, fmt.Sprintf("/dev/fd/%d", fd), &fuse.MountOptions{
		MaxWrite: maxRequest, DisableXAttrs: true, DisableReadDirPlus: true, DisableSplice: true,
		// Without this, each write makes the kernel drop the file's pages.
		ExplicitDataCacheControl: true,
		// Without this, the kernel reads in the background. Such a read of a hung disk would go on
		// hanging after its process has died.
		SyncRead: true,
		// This makes O_TRUNC arrive as a change of size.
		DisabledCapabilities: fuse.CAP_ATOMIC_O_TRUNC,
	})
	if err != nil {
		return nil, errors.Join(fmt.Errorf("serve %s: %w", dir, err), unmount())
	}

	var serving sync.WaitGroup
	serving.Go(m.server.Serve)
	m.close = sync.OnceValue(func() error {
		if err := unmount(); err != nil {
			return err
		}
		serving.Wait()
		return nil
	})
	return m, nil
}

// powerCut discards a random part of what has not been synced, and returns a description of
// the loss.
func (m *mount) powerCut(rng *rand.Rand) (string, error) {
	top := m.volume.rootNames()
	lost := m.volume.powerCut(rng)
	return lost.String(), m.dropNames(top)
}

func (m *mount) wipe() error {
	top := m.volume.rootNames()
	m.volume.wipe()
	return m.dropNames(top)
}

func (m *mount) list() ([]string, error) { return m.volume.list(), nil }

func (m *mount) copyTo(dir string) error { return m.volume.copyTo(dir) }

// edit lets change modify the file at path directly, without going through the kernel.
func (m *mount) edit(path string, change func(rawFile, int64) error) error {
	id, err := m.volume.edit(path, change)
	if err != nil {
		return err
	}
	return m.dropPages(id)
}

// dropNames makes the kernel forget these names in the root directory, and everything that it has
// cached below them.
func (m *mount) dropNames(names []string) error {
	for _, name := range names {
		if status := m.server.EntryNotify(rootID, name); !status.Ok() && status != fuse.ENOENT {
			return fmt.Errorf("drop %s from the kernel's cache: %v", name, status)
		}
	}
	return nil
}

// dropPages makes the kernel forget the pages and the sizes of the files with these ids. While the
// disk hangs, a hung read or write keeps pages locked, and dropping them would block too. In that
// case the ids are only added to m.stale, and a later call of dropPages deals with them.
func (m *mount) dropPages(ids ...uint64) error {
	m.stale = append(m.stale, ids...)
	if f, _ := m.gate.currentFaults(); f.hung {
		return nil
	}
	ids, m.stale = m.stale, nil
	for _, id := range ids {
		if status := m.server.InodeNotify(id, 0, 0); !status.Ok() && status != fuse.ENOENT {
			return fmt.Errorf("drop node %d from the kernel's cache: %v", id, status)
		}
	}
	return nil
}
