package tree

import (
	"errors"
	"fmt"
	"syscall"

	"flotilla/internal/sys/pagecache"
)

// SyncAndVerify syncs the file, and reads back from the disk the nodes of v that were written since
// the last call. Only the file's writer may call it.
//
// Commit calls it first. After a commit the other copies of the data are deleted (the log, a
// snapshot, or the file that this one replaces), so a write that the disk has garbled must be found
// before. A large write also calls SyncAndVerify as it goes, which keeps the commit short. If the
// nodes cannot be read back, SyncAndVerify calls Revert, which drops all that is not committed.
//
// The file is only appended to, so a node is new if it lies beyond both the committed part
// (File.kept) and the part that was read back before (File.verified). readBack walks the new nodes
// from the root down. It bypasses the page cache, so each read waits for the disk. To need few
// reads, it reads ahead into buffers of the type window.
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

		// The error must not be an ErrDamaged, because all that was committed is still intact.
		return fmt.Errorf("read back what was written: %v: %w", err, syscall.EIO)
	}
	f.verified = f.end
	return nil
}

// readBack verifies the new nodes in the subtree whose root is at. It reads that root through
// buffer. A node is written after its children, so if a node is not new, none below it is.
func (c *check) readBack(at ref, buffer *window) error {
	if !c.file.isNew(at) {
		return nil
	}

	// A branch lies among its leaves in the file, so c.leaves, the buffer of the leaves, may hold
	// it already. In that case copy it from there into its own buffer, where fetch finds it without
	// another read.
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

	// Leaves have level 0, and all of them share one buffer. Children that are branches get a new
	// buffer, because n points into the present one and must stay valid.
	below := &c.leaves
	if n.level() > 1 {
		below = new(window)
	}

	for i := 0; i < n.count() && err == nil; i++ {
		if n.level() == 1 {
			c.readRun(n, i)
		}
		err = c.readBack(n.child(i), below)
	}
	return err
}

// readRun reads ahead. Each read waits for the disk, so it fetches in one read the new leaves of
// branch, from child i on, that follow each other in the file.
func (c *check) readRun(branch node, i int) {
	const maxRun = 1 << 20
	run, w := branch.child(i), &c.leaves
	if !c.file.isNew(run) || w.has(run) {
		return
	}

	// Extend run, a range of the file, over each further new leaf that lies closely behind it.
	for i++; i < branch.count() && run.size < maxRun; i++ {
		next := branch.child(i)
		if !c.file.isNew(next) {
			continue
		}
		if skip := next.offset - run.offset - int64(run.size); skip < 0 || skip > maxReadAhead {
			break
		}
		run.size = uint32(next.offset-run.offset) + next.size
	}
	if i == branch.count() { // The leaves of the next branches probably follow, so read further.
		run.size = max(run.size, uint32(min(maxRun/2, c.file.end-run.offset)))
	}
	defer c.file.beginRead()()
	_, _ = w.read(c.disk, run) // if this fails, fetch repeats the read and reports the error
}

// isNew reports whether a node is neither committed nor read back yet.
func (f *File) isNew(r ref) bool { return r.offset >= max(f.verified, f.kept) }
