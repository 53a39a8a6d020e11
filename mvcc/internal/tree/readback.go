package tree

import (
	"errors"
	"fmt"
	"syscall"

	"flotilla/internal/sys/pagecache"
)

// SyncAndVerify syncs the file, and reads back from the disk the nodes of v that were written since
// the last call. Commit does that first, because older copies are deleted after it: the log, a
// snapshot, or the file that this one replaces. A large write calls SyncAndVerify as it goes, which
// keeps the commit short. After a failure SyncAndVerify calls Revert. Only the file's writer may
// call it.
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
		// It is no ErrDamaged, because all that was committed is still intact.
		return fmt.Errorf("read back what was written: %v: %w", err, syscall.EIO)
	}
	f.verified = f.end
	return nil
}

// readBack relies on a node being written after its children: below an old node, all are old.
func (c *check) readBack(at ref, buffer *window) error {
	if !c.file.isNew(at) {
		return nil
	}
	// a branch lies among the leaves, and has come from the disk with them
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

// readRun fetches the new leaves of branch that follow each other in the file from i on, since each
// read waits for the disk.
func (c *check) readRun(branch node, i int) {
	const maxRun = 1 << 20
	run, w := branch.child(i), &c.leaves
	if !c.file.isNew(run) || w.has(run) {
		return
	}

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
	if i == branch.count() { // those of the next branches probably follow
		run.size = max(run.size, uint32(min(maxRun/2, c.file.end-run.offset)))
	}
	defer c.file.beginRead()()
	_, _ = w.read(c.disk, run) // fetch meets the error again
}

func (f *File) isNew(r ref) bool { return r.offset >= max(f.verified, f.kept) }
