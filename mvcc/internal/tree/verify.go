package tree

import (
	"bytes"
	"cmp"
	"errors"
	"io/fs"
	"os"

	"flotilla/internal/sys/pagecache"
)

// This file checks that a tree's file is intact on the disk.
//
// The file begins with two headers, which point to the roots of the latest commits. The tree's
// nodes follow, from the offset firstNode on. A ref locates a node and has its checksum. A Version
// is the tree as of one commit, and a window is a buffer for reading nodes.
//
// An ordinary read may be served from the operating system's page cache, which hides damage on the
// disk until the next reboot. So the checks here read the disk itself. If data is corrupt on the
// disk but intact in the page cache, they write it again from there, which is called refreshing it.

// Inspect opens a file that nobody writes, for reading only, and returns its newest commit with
// that commit's metadata. The File counts its users, and the caller is the first. To close it, the
// caller must call both Retire and Release.
func Inspect(path string) (Version, []byte, error) {
	pool := new(Pool)
	v, metadata, err := pool.Load(path)
	if err != nil {
		return v, nil, err
	}
	v.File.fd, err = os.Open(path)
	if err != nil {
		return Version{}, nil, err
	}
	pool.open.Add(1)
	v.File.holders, v.File.readOnly = 1, true
	return v, metadata, nil
}

// CompareHeaders verifies that the headers on the disk equal those in the page cache, from which
// Inspect has read them.
func (f *File) CompareHeaders() (err error) {
	cached := make([]byte, firstNode)
	stored := make([]byte, firstNode)
	_, err = f.fd.ReadAt(cached, 0)
	if err == nil {
		_, err = pagecache.NewUncachedReader(f.fd, f.path).ReadAt(stored, 0)
	}
	if err == nil && !bytes.Equal(cached, stored) {
		err = errChecksum
	}
	return f.readError(ref{}, err)
}

// Check verifies the checksums of the nodes of v, beginning at the leaf with the key from, until it
// has read limit bytes. next is the key to go on with, or nil at the end. The caller must keep the
// file open (File.Hold).
//
// Check neither uses nor fills a cache. It refreshes a node that is corrupt only on the disk; see
// Refreshed. In a file that Inspect has opened, nothing may be written, so such a node counts
// as damage.
func (v Version) Check(from []byte, limit int64) (next []byte, bytes int64, err error) {
	c := check{file: v.File, limit: limit}
	if v.root.size > 0 {
		v.File.mu.Lock()
		c.disk = pagecache.NewUncachedReader(v.File.fd, v.File.path)
		v.File.mu.Unlock()
		err = c.verifySubtree(v.root, from, new(window))
	}
	return c.next, c.bytes, err
}

// check is the state of one walk that reads nodes from the disk itself, as Check does. bytes counts
// what it has read, up to about limit. next is the key at which it has stopped, or nil while it
// goes on. leaves is the buffer for reading leaves.
type check struct {
	file         *File
	disk         *pagecache.UncachedReader
	limit, bytes int64
	leaves       window
	// hasReadLeaf says that a leaf has been read. The limit applies only from then on, because a
	// Check that ended earlier would make no progress.
	hasReadLeaf bool
	next        []byte
}

// verifySubtree verifies the subtree whose root is at the given ref, skipping the children before
// the key from. When it reaches the limit, it sets c.next to the key at which to go on.
func (c *check) verifySubtree(at ref, from []byte, buffer *window) error {
	n, err := c.fetch(at, buffer)
	if err != nil {
		return err
	}

	c.bytes += int64(len(n))
	if n.level() == 0 {
		c.hasReadLeaf = true
		return nil
	}

	i, below := 0, &c.leaves
	if from != nil {
		i, _ = n.search(from)
	}
	// below is the buffer for reading the children. All leaves share one, which reads ahead. A
	// child that is a branch needs another buffer than n, since n must stay valid.
	if n.level() > 1 {
		below = new(window)
	}

	for ; i < n.count() && c.next == nil; i++ {
		if c.hasReadLeaf && c.bytes >= c.limit {
			c.next = append([]byte{}, n.key(i)...)
			return nil
		}
		if err := c.verifySubtree(n.child(i), from, below); err != nil {
			return err
		}
		from = nil // the later children are verified from their start
	}
	return nil
}

// fetch reads a node from the disk itself, and verifies its checksum. If the node is bad,
// fetch refreshes it from the page cache, unless the file is read-only.
func (c *check) fetch(at ref, buffer *window) (node, error) {
	end := c.file.beginRead()
	n, err := buffer.read(c.disk, at)
	end()
	if err == nil && checksum(n) == at.sum {
		return n, nil
	}
	if c.file.readOnly {
		// The failure may be transient, so try once more.
		n, err = new(window).read(c.disk, at)
		if err == nil && checksum(n) == at.sum {
			return n, nil
		}
		return nil, c.file.readError(at, cmp.Or(err, errChecksum))
	}
	return c.refresh(at)
}

// refresh handles a node whose copy on the disk is bad. It reads the node through the page cache,
// and writes it to the disk again if it is intact there.
func (c *check) refresh(at ref) (node, error) {
	n, err := c.file.fetch(at, new(window))
	if err != nil {
		return nil, err
	}
	end := c.file.beginRead()
	defer end()
	// If the disk cannot read a sector even after it was written again, that is damage, whatever
	// the cache has.
	err = c.file.recordRefresh(c.disk.Refresh(at.offset, len(n)))
	return n, c.file.readError(at, err)
}

// recordRefresh takes the results of a refresh. It notes for Refreshed whether anything was
// rewritten, and returns err.
func (f *File) recordRefresh(rewritten bool, err error) error {
	if rewritten {
		f.refreshed.Store(true)
	}
	return err
}

// Refreshed reports whether, since the last call, Check or CheckHeader has repaired the disk from
// the page cache.
func (f *File) Refreshed() bool { return f != nil && f.refreshed.Swap(false) }

// CheckHeader verifies that opening the file's path again, as after a restart, would find v, the
// last commit. Only the file's writer may call it.
func (v Version) CheckHeader() error {
	f := v.File
	defer f.beginRead()()
	found, _, err := new(Pool).Load(f.path)
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return gone(f.path)
	case err != nil:
		return err
	case found.File.lastCommit < f.lastCommit || (found.File.lastCommit == f.lastCommit && found.root != v.root):
		// The file on the disk has an older commit than v, or another one of the same number.
		return f.damage(ref{}, errors.New("the newest header is lost"))
	}
	return f.RefreshHeaders()
}

// RefreshHeaders makes sure that the disk has the headers, and not only the page cache. If writing
// them again does not help, the file is damaged. Nobody may commit meanwhile.
func (f *File) RefreshHeaders() error {
	noWait := func(int) error { return nil }
	err := f.recordRefresh(pagecache.RefreshFile(f.path, firstNode, nil, noWait))
	return f.readError(ref{}, err)
}

// Incoherent reports whether err is damage that no checksum shows: the nodes are intact, but a
// caller has found their content to be wrong, for example by a missing entry. That is any
// ErrDamaged other than a bad node or header (*damage) or a missing file (errGone).
func Incoherent(err error) bool {
	return errors.Is(err, ErrDamaged) && !errors.As(err, new(*damage)) && !errors.Is(err, errGone)
}

// Recheck finds out whether an error was transient. earlier is the error that a read of the file at
// path has returned. Recheck returns nil if it was transient, and otherwise the damage:
//
//   - If earlier is about a node, Recheck reads that node once more.
//   - If it is about the headers (its ref is zero), Recheck refreshes them.
//   - If it is Incoherent, Recheck returns it unchanged.
//   - Any other error counts as transient.
func Recheck(path string, earlier error) error {
	if Incoherent(earlier) {
		return earlier
	}
	d, isDamage := errors.AsType[*damage](earlier)
	if !isDamage {
		return nil
	}
	inHeaders := d.at.size == 0
	if inHeaders {
		return (&File{path: path}).RefreshHeaders()
	}
	fd, err := os.Open(path)
	if err != nil {
		return err
	}
	defer fd.Close()
	c := check{file: &File{path: path, fd: fd}, disk: pagecache.NewUncachedReader(fd, path)}
	_, err = c.fetch(d.at, new(window))
	return err
}
