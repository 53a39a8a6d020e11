package tree

import (
	"errors"
	"fmt"
	"syscall"

	"flotilla/internal/sys/pagecache"
)

// SyncAndVerify syncs the file. If Pool.ReadBack is set, it then reads back from the disk the nodes
// of v that were written since the last call, and verifies their checksums. Only the file's writer
// may call it.
//
// After a commit, the other copies of the data are deleted: the log, a snapshot, or the file that
// this one replaces. So a write that the disk has garbled must be found before that, and Commit
// calls SyncAndVerify first. A large write also calls it as it goes, which keeps the commit short.
// If the nodes cannot be read back, SyncAndVerify calls Revert, which drops all that is not
// committed.
//
// The file is only appended to, so a node is new if it lies beyond both the committed part
// (File.committedEnd) and the part that was read back before (File.verifiedEnd). readBack walks the
// new nodes from the root down. It bypasses the page cache, so each read waits for the disk. To
// need few reads, it reads ahead into buffers of the type window.
func (v Version) SyncAndVerify() error {
	f := v.File
	if err := f.Sync(); err != nil || !f.pool.ReadBack {
		return err
	}
	c := check{file: f, disk: pagecache.NewUncachedReader(f.fd, f.path)}
	if err := c.readBack(v.root, new(window)); err != nil {
		f.Revert()
		if !errors.Is(err, ErrDamaged) {
			return err // such as a lack of descriptors, after which the caller tries again
		}

		// Do not wrap err, which is an ErrDamaged. The caller would take the file for damaged,
		// although all that was committed is still intact.
		return fmt.Errorf("read back what was written: %v: %w", err, syscall.EIO)
	}
	f.verifiedEnd = f.end
	return nil
}

// readBack verifies the new nodes of a subtree. at is the ref (offset, size and checksum) of its
// root, which is read through buffer. A node is written after its children, so if a node is not
// new, none below it is.
func (c *check) readBack(at ref, buffer *window) error {
	if !c.file.isNew(at) {
		return nil
	}

	// A branch lies among its leaves in the file, so reading ahead may already have brought it into
	// c.leaves, the window for leaves. In that case copy it into its own window. fetch, which reads
	// a node and verifies it, then finds it there without another read.
	if buffer != &c.leaves && c.leaves.has(at) {
		buffer.segment = segment{
			at.offset,
			append(buffer.data[:0], c.leaves.data[at.offset-c.leaves.offset:][:at.size]...),
		}
	}

	n, err := c.fetch(at, buffer)
	if err != nil || n.level() == 0 {
		return err
	}

	// Choose the window for the children. Leaves, which have level 0, all share c.leaves. Branches
	// get a new window, because n points into the present one and must stay valid.
	below := &c.leaves
	if n.level() > 1 {
		below = new(window)
	}

	for i := 0; i < n.count() && err == nil; i++ {
		if n.level() == 1 {
			c.prefetchLeaves(n, i)
		}
		err = c.readBack(n.child(i), below)
	}
	return err
}

// prefetchLeaves reads ahead into c.leaves. With a single read, it fetches child i of branch and
// the new leaves that closely follow it in the file, up to about maxSpan bytes.
func (c *check) prefetchLeaves(branch node, i int) {
	const maxSpan = 1 << 20
	span, w := branch.child(i), &c.leaves
	if !c.file.isNew(span) || w.has(span) {
		return
	}

	// span is the range of the file to read. Extend it over each further new leaf, until one lies
	// before its end or too far after it.
	for i++; i < branch.count() && span.size < maxSpan; i++ {
		next := branch.child(i)
		if !c.file.isNew(next) {
			continue
		}
		if skip := next.offset - span.offset - int64(span.size); skip < 0 || skip > maxReadAhead {
			break
		}
		span.size = uint32(next.offset-span.offset) + next.size
	}
	if i == branch.count() { // The leaves of the next branches probably follow, so read further.
		span.size = max(span.size, uint32(min(maxSpan/2, c.file.end-span.offset)))
	}
	// Tell the file's owner that a read of the disk is in progress, until this function returns.
	defer c.file.beginRead()()
	_, _ = w.read(c.disk, span) // if this fails, fetch repeats the read and reports the error
}

// isNew reports whether a node is neither committed nor read back yet.
func (f *File) isNew(r ref) bool { return r.offset >= max(f.verifiedEnd, f.committedEnd) }
