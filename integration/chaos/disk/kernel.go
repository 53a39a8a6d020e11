package disk

import (
	"maps"
	"slices"
	"syscall"
	"time"

	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"
)

// cacheTime is how long Linux may cache names and attributes. It can be long, because the mount
// tells Linux of every change that did not come through Linux, such as a power cut.
const cacheTime = time.Hour

// ungated marks a request that skips the gate, so that no fault holds it up or fails it.
const ungated Calls = 0

// fuseHandler answers the FUSE requests that Linux makes to the simulated disk.
//
// The files are in a volume, which keeps them in memory and knows what a power cut may lose. A node
// is a file or directory of the volume, which Linux names by its id. Before a request reaches the
// volume it passes the gate, which delays or fails it according to the current faults. Each request
// belongs to a class of calls for that purpose: Reads, Writes or Syncs.
//
// Linux caches pages for reading, but passes each write on immediately. So the volume knows all
// that was written, even by a process that was killed.
type fuseHandler struct {
	fuse.RawFileSystem // refuses the requests that have no method here
	volume             *volume
	gate               *gate

	// listings has the entries of each open directory as they were when reading began. The volume's
	// lock guards both fields.
	listings   map[uint64][]fuse.DirEntry
	lastHandle uint64
}

// serve answers one request, whose class is call. It passes the gate, and then runs do on the
// request's node with the volume locked.
func (k *fuseHandler) serve(
	cancel <-chan struct{},
	h *fuse.InHeader,
	call Calls,
	do func(*node) syscall.Errno,
) fuse.Status {
	if call != ungated {
		if errno := k.gate.pass(call, h.Pid, cancel); errno != 0 {
			return fuse.Status(errno)
		}
	}
	k.volume.mu.Lock()
	defer k.volume.mu.Unlock()
	n := k.volume.nodes[h.NodeId]
	if n == nil { // The id is from before a power cut.
		return fuse.Status(syscall.ESTALE)
	}
	return fuse.Status(do(n))
}

func attributes(n *node) fuse.Attr {
	a := fuse.Attr{
		Ino:     n.id,
		Size:    uint64(n.size),
		Blocks:  uint64(n.space() / 512),
		Blksize: pageSize,
		Mode:    n.mode,
		Nlink:   n.links,
		Owner:   fuse.Owner{Uid: n.uid, Gid: n.gid},
	}
	a.SetTimes(&n.modified, &n.modified, &n.modified)
	return a
}

// addLookup hands Linux a reference to n. The node stays known by its id until Linux has given back
// all references, with Forget.
func (k *fuseHandler) addLookup(n *node, out *fuse.EntryOut) {
	n.lookups++
	k.volume.nodes[n.id] = n
	out.NodeId, out.Attr = n.id, attributes(n)
	out.SetEntryTimeout(cacheTime)
	out.SetAttrTimeout(cacheTime)
}

func (k *fuseHandler) Lookup(cancel <-chan struct{}, h *fuse.InHeader, name string, out *fuse.EntryOut) fuse.Status {
	return k.serve(cancel, h, ungated, func(dir *node) syscall.Errno {
		n := dir.entries[name]
		if n == nil {
			return syscall.ENOENT
		}
		k.addLookup(n, out)
		return 0
	})
}

func (k *fuseHandler) Forget(id, lookups uint64) {
	k.serve(nil, &fuse.InHeader{NodeId: id}, ungated, func(n *node) syscall.Errno {
		n.lookups -= min(lookups, n.lookups)
		if n.lookups == 0 && id != rootID {
			delete(k.volume.nodes, id)
			k.volume.release(n)
		}
		return 0
	})
}

func (k *fuseHandler) GetAttr(cancel <-chan struct{}, in *fuse.GetAttrIn, out *fuse.AttrOut) fuse.Status {
	return k.serve(cancel, &in.InHeader, ungated, func(n *node) syscall.Errno {
		out.Attr = attributes(n)
		out.SetTimeout(cacheTime)
		return 0
	})
}

func (k *fuseHandler) SetAttr(cancel <-chan struct{}, in *fuse.SetAttrIn, out *fuse.AttrOut) fuse.Status {
	return k.serve(cancel, &in.InHeader, Writes, func(n *node) syscall.Errno {
		if size, ok := in.GetSize(); ok {
			k.volume.truncate(n, int64(size))
		}
		if mode, ok := in.GetMode(); ok {
			n.mode = n.mode&syscall.S_IFMT | mode
		}
		if uid, ok := in.GetUID(); ok {
			n.uid = uid
		}

		if gid, ok := in.GetGID(); ok {
			n.gid = gid
		}
		if at, ok := in.GetMTime(); ok {
			n.modified = at
		}
		out.Attr = attributes(n)
		out.SetTimeout(cacheTime)
		return 0
	})
}

func (k *fuseHandler) create(
	cancel <-chan struct{},
	h *fuse.InHeader,
	name string,
	mode uint32,
	out *fuse.EntryOut,
) fuse.Status {
	return k.serve(cancel, h, Writes, func(dir *node) syscall.Errno {
		n, errno := k.volume.create(dir, name, mode)
		if errno == 0 {
			n.uid, n.gid = h.Uid, h.Gid
			k.addLookup(n, out)
		}
		return errno
	})
}

func (k *fuseHandler) Create(cancel <-chan struct{}, in *fuse.CreateIn, name string, out *fuse.CreateOut) fuse.Status {
	out.OpenFlags = fuse.FOPEN_KEEP_CACHE
	return k.create(cancel, &in.InHeader, name, syscall.S_IFREG|in.Mode&0o7777, &out.EntryOut)
}

func (k *fuseHandler) Mkdir(cancel <-chan struct{}, in *fuse.MkdirIn, name string, out *fuse.EntryOut) fuse.Status {
	return k.create(cancel, &in.InHeader, name, syscall.S_IFDIR|in.Mode&0o7777, out)
}

func (k *fuseHandler) Link(cancel <-chan struct{}, in *fuse.LinkIn, name string, out *fuse.EntryOut) fuse.Status {
	return k.serve(cancel, &in.InHeader, Writes, func(dir *node) syscall.Errno {
		n := k.volume.nodes[in.Oldnodeid]
		if n == nil {
			return syscall.ESTALE
		}
		errno := k.volume.link(dir, name, n)
		if errno == 0 {
			k.addLookup(n, out)
		}
		return errno
	})
}

func (k *fuseHandler) Unlink(cancel <-chan struct{}, h *fuse.InHeader, name string) fuse.Status {
	return k.serve(cancel, h, Writes, func(dir *node) syscall.Errno {
		return k.volume.remove(dir, name)
	})
}

func (k *fuseHandler) Rmdir(cancel <-chan struct{}, h *fuse.InHeader, name string) fuse.Status {
	return k.Unlink(cancel, h, name)
}

func (k *fuseHandler) Rename(cancel <-chan struct{}, in *fuse.RenameIn, name, newName string) fuse.Status {
	// Refuse all flags but RENAME_NOREPLACE, which Linux has already enforced.
	if in.Flags&^unix.RENAME_NOREPLACE != 0 {
		return fuse.EINVAL
	}
	return k.serve(cancel, &in.InHeader, Writes, func(dir *node) syscall.Errno {
		newDir := k.volume.nodes[in.Newdir]
		if newDir == nil {
			return syscall.ESTALE
		}
		return k.volume.rename(dir, name, newDir, newName)
	})
}

func (k *fuseHandler) Open(cancel <-chan struct{}, in *fuse.OpenIn, out *fuse.OpenOut) fuse.Status {
	out.OpenFlags = fuse.FOPEN_KEEP_CACHE
	return k.serve(cancel, &in.InHeader, ungated, func(*node) syscall.Errno { return 0 })
}

// Flush does nothing. Linux calls it at each close of a file, but stops after the first ENOSYS.
func (k *fuseHandler) Flush(<-chan struct{}, *fuse.FlushIn) fuse.Status { return fuse.ENOSYS }

func (k *fuseHandler) Read(cancel <-chan struct{}, in *fuse.ReadIn, buf []byte) (fuse.ReadResult, fuse.Status) {
	length := 0
	status := k.serve(cancel, &in.InHeader, Reads, func(n *node) syscall.Errno {
		// A short answer marks the end of the file.
		length, _ = n.ReadAt(buf[:in.Size], int64(in.Offset))
		// After a failed sync, Linux's cache may show bytes that the volume has lost. A read
		// without O_DIRECT comes here only if that cache lacks the pages, so record that any such
		// bytes are gone from it too.
		if in.Flags&unix.O_DIRECT == 0 {
			n.noteCacheMiss(int64(in.Offset), length)
		}
		return 0
	})
	if !status.Ok() {
		// Return no result. Otherwise go-fuse would drop the error, and Linux would take the empty
		// answer for the end of the file.
		return nil, status
	}
	return fuse.ReadResultData(buf[:length]), status
}

func (k *fuseHandler) Write(cancel <-chan struct{}, in *fuse.WriteIn, data []byte) (uint32, fuse.Status) {
	status := k.serve(cancel, &in.InHeader, Writes, func(n *node) syscall.Errno {
		return k.volume.write(n, data, int64(in.Offset))
	})
	if !status.Ok() {
		return 0, status
	}
	return uint32(len(data)), status
}

func (k *fuseHandler) Fsync(cancel <-chan struct{}, in *fuse.FsyncIn) fuse.Status {
	// Pass the gate here rather than in k.serve, which would return without calling the function
	// below. A sync that fails must still act on the file, because it loses unsynced pages.
	errno := k.gate.pass(Syncs, in.Pid, cancel)
	return k.serve(cancel, &in.InHeader, ungated, func(n *node) syscall.Errno {
		switch errno {
		case 0:
			k.volume.sync(n)
		case syscall.EIO:
			n.failSync(k.volume.rng)
		}
		return errno
	})
}

func (k *fuseHandler) FsyncDir(cancel <-chan struct{}, in *fuse.FsyncIn) fuse.Status {
	return k.Fsync(cancel, in)
}

func (k *fuseHandler) OpenDir(cancel <-chan struct{}, in *fuse.OpenIn, out *fuse.OpenOut) fuse.Status {
	return k.serve(cancel, &in.InHeader, ungated, func(*node) syscall.Errno {
		k.lastHandle++
		out.Fh = k.lastHandle
		return 0
	})
}

func (k *fuseHandler) ReadDir(cancel <-chan struct{}, in *fuse.ReadIn, out *fuse.DirEntryList) fuse.Status {
	return k.serve(cancel, &in.InHeader, ungated, func(dir *node) syscall.Errno {
		listing := k.listings[in.Fh]
		// A read from the start takes a new listing. Each entry's Off is the offset at which
		// reading goes on after it.
		if in.Offset == 0 {
			listing = nil
			for i, name := range slices.Sorted(maps.Keys(dir.entries)) {
				n := dir.entries[name]
				listing = append(listing, fuse.DirEntry{
					Name: name,
					Ino:  n.id,
					Mode: n.mode,
					Off:  uint64(i + 1),
				})
			}
			k.listings[in.Fh] = listing
		}

		for _, entry := range listing[min(in.Offset, uint64(len(listing))):] {
			if !out.AddDirEntry(entry) {
				break
			}
		}
		return 0
	})
}

func (k *fuseHandler) ReleaseDir(in *fuse.ReleaseIn) {
	k.volume.mu.Lock()
	defer k.volume.mu.Unlock()
	delete(k.listings, in.Fh)
}

func (k *fuseHandler) StatFs(cancel <-chan struct{}, h *fuse.InHeader, out *fuse.StatfsOut) fuse.Status {
	return k.serve(cancel, h, ungated, func(*node) syscall.Errno {
		free := uint64(k.volume.free() / pageSize)
		*out = fuse.StatfsOut{
			Blocks:  Capacity / pageSize,
			Bfree:   free,
			Bavail:  free,
			Bsize:   pageSize,
			Frsize:  pageSize,
			NameLen: 255,
		}
		return 0
	})
}
