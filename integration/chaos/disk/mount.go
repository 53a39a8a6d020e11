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

// maxRequest is the most bytes of one read or write that the kernel hands on. It splits
// longer ones.
const maxRequest = 128 << 10

// mount is a volume that the kernel shows at a directory. The Disk's lock is held for all its
// methods but close.
type mount struct {
	volume *volume
	gate   *gate
	server *fuse.Server
	stale  []uint64 // nodes whose pages the kernel has yet to drop
	close  func() error
}

// newMount calls mount(2) itself. The option DirectMount of go-fuse does the same, but lets child
// processes inherit /dev/fuse. A node would then keep its own disk connected after this process has
// died, and wait for an answer for ever.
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

	// MNT_FORCE ends the connection, also for open files and for copies of the mount in other
	// namespaces.
	unmount := func() error {
		if err := unix.Unmount(dir, unix.MNT_FORCE|unix.MNT_DETACH); err != nil {
			return fmt.Errorf("unmount %s: %w", dir, err)
		}
		return nil
	}
	m := &mount{volume: newVolume(seed), gate: newGate()}
	k := &kernel{
		RawFileSystem: fuse.NewDefaultRawFileSystem(),
		volume:        m.volume,
		gate:          m.gate,
		listings:      map[uint64][]fuse.DirEntry{},
	}
	m.server, err = fuse.NewServer(k, fmt.Sprintf("/dev/fd/%d", fd), &fuse.MountOptions{
		MaxWrite: maxRequest, DisableXAttrs: true, DisableReadDirPlus: true, DisableSplice: true,
		// Otherwise each write makes the kernel drop the file's pages.
		ExplicitDataCacheControl: true,
		// A read in the background would stay hung after its process has died.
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

func (m *mount) edit(path string, change func(rawFile, int64) error) error {
	id, err := m.volume.edit(path, change)
	if err != nil {
		return err
	}
	return m.dropPages(id)
}

// dropNames makes the kernel forget these names in the root, and with them all that it has
// cached below.
func (m *mount) dropNames(names []string) error {
	for _, name := range names {
		if status := m.server.EntryNotify(rootID, name); !status.Ok() && status != fuse.ENOENT {
			return fmt.Errorf("drop %s from the kernel's cache: %v", name, status)
		}
	}
	return nil
}

// dropPages makes the kernel forget the pages and the sizes of these nodes. A hung call keeps pages
// locked, and the kernel would wait for them. So while the disk hangs, the nodes are only noted for
// the next call.
func (m *mount) dropPages(ids ...uint64) error {
	m.stale = append(m.stale, ids...)
	if f, _ := m.gate.now(); f.hung {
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
