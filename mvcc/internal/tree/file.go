package tree

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"sync"
	"sync/atomic"
	"syscall"

	"flotilla/internal/sys/crashpoint"
	"flotilla/internal/sys/fileutil"
	"flotilla/internal/sys/pagecache"
)

// A file stores the nodes of a tree, and a node is never changed once it is written. A merge
// applies changes to the tree by appending new nodes, and yields a Version with a new root. A
// commit makes a Version durable by writing a header that refers to its root. A reference (type
// ref) is the offset, size and checksum of a node.
//
// A file begins with two headers, which commits write alternately, and the nodes follow from the
// offset firstNode on. Each header has a page to itself, so that a torn write leaves the other
// intact. A header has these fields, with their sizes in bytes:
//
//	checksum of the rest  4
//	magic                 5
//	commit number         8
//	root                  16
//	Version.Live          8
//	length of metadata    2
//	metadata              whatever the caller has passed to Commit
const (
	magic       = "FLKT\x01" // the last byte is the format
	magicNewer  = "FLKT\x02" // see CommitNewer
	pageBytes   = 4096
	headerBytes = pageBytes
	firstNode   = 2 * headerBytes
)

// ErrDamaged says that a file is gone, unreadable, or not what was written.
var ErrDamaged = errors.New("damaged file")

// File is one tree file. It is opened on demand, because the files of a Pool share a limit on open
// descriptors. So a reader or writer must first hold it (Hold), which keeps it open. Only one
// goroutine at a time may write.
//
// A crash may lose any write that was not synced, and may tear the page that was being written. The
// file must still open at a commit, without repair. These invariants see to that:
//
//   - Nodes are only appended, and the first after a commit begins a new page. So no write touches
//     a page of a committed node.
//   - A header is written only after the nodes that it refers to are synced, and it is synced
//     before Commit returns.
//   - A commit overwrites the older of the two headers. If that write is torn, its checksum fails
//     and the other header remains.
//
// So Load finds the last commit that returned, or the one that was under way. Nodes after that are
// garbage, which nothing refers to.
type File struct {
	// BeginRead, if not nil, is called before the file is opened or read. The function that it
	// returns is called afterwards. BeginRead is set before the file is shared.
	BeginRead func() (end func())
	// Advanced, if not nil, is called for each node that a merge has built, as a sign of progress.
	// It is set before the file is shared.
	Advanced func()

	pool         *Pool
	cache        cache
	end          int64 // where the next node goes
	committedEnd int64 // no header refers to anything from this offset on
	verifiedEnd  int64 // the nodes before this offset were read back from the disk
	// replaced lists the nodes that the last merge has made garbage, until ForgetReplaced.
	replaced []ref
	// lastCommit is the number of the last commit.
	lastCommit uint64
	readOnly   bool // Inspect has opened it, so nothing may write to it

	refreshed atomic.Bool // a check for damage has rewritten the disk's copy from the page cache

	mu      sync.Mutex
	path    string
	fd      *os.File // constant while holders > 0
	holders int      // the calls of Hold that no Release has ended yet
	// retired is set by Retire.
	retired bool
}

// Version is the content of a file at one time. The zero Version is empty and has no file.
type Version struct {
	File *File
	Live int64 // bytes of the nodes that belong to this Version
	root ref
}

// Garbage returns how many bytes of the file do not belong to v. Only the file's writer may
// call it.
func (v Version) Garbage() int64 {
	if v.File == nil {
		return 0
	}
	return v.File.end - firstNode - v.Live
}

// FileBytes returns the size of all nodes in the file, including the garbage.
func (v Version) FileBytes() int64 { return v.Live + v.Garbage() }

// Create makes an empty file, and returns its empty Version. The caller holds the file, and must
// release it.
func (p *Pool) Create(path string) (Version, error) {
	fd, err := fileutil.OpenFile(path, os.O_RDWR|os.O_CREATE|os.O_TRUNC, 0o600)
	if err != nil {
		return Version{}, err
	}
	p.open.Add(1)
	return Version{File: &File{pool: p, path: path, fd: fd, holders: 1, end: firstNode, committedEnd: firstNode}}, nil
}

// Load reads the two headers of a file. It returns the Version and the metadata of the newest
// commit whose header is intact. It leaves the file closed.
func (p *Pool) Load(path string) (v Version, metadata []byte, err error) {
	fd, err := os.Open(path)
	if err != nil {
		return v, nil, err
	}
	defer fd.Close()

	f := &File{pool: p, path: path}
	f.end, err = fd.Seek(0, io.SeekEnd)
	if err != nil {
		return v, nil, err
	}

	f.committedEnd = f.end
	var headers [firstNode]byte
	if _, err := fd.ReadAt(headers[:], 0); err != nil {
		return v, nil, f.readError(ref{}, err)
	}

	for _, h := range [][]byte{headers[:headerBytes], headers[headerBytes:]} {
		if !intactHeader(h) {
			continue
		}
		body, ok := bytes.CutPrefix(h[4:], []byte(magic))
		if !ok {
			body, ok = bytes.CutPrefix(h[4:], []byte(magicNewer))
		}
		if !ok {
			return v, nil, fmt.Errorf("%s has format %q, and this program reads up to %q: start a newer one",
				path, string(h[4:4+len(magic)]), magicNewer)
		}
		if n, found, itsMetadata := decodeHeader(body); n > f.lastCommit {
			found.File = f
			f.lastCommit, v, metadata = n, found, itsMetadata
		}
	}

	if v.File == nil || v.root.offset+int64(v.root.size) > f.end {
		return Version{}, nil, f.damage(ref{}, errors.New("no intact header, or the file is truncated"))
	}
	return v, metadata, nil
}

// decodeHeader decodes the part of a header that follows the magic. The Version has no File.
func decodeHeader(body []byte) (commit uint64, v Version, metadata []byte) {
	// body has the commit number (8 bytes), the root (16), the live bytes (8), and the length (2)
	// and bytes of the metadata.
	rest := body[34:]
	metadata = bytes.Clone(rest[:min(int(order.Uint16(body[32:])), len(rest))])
	return order.Uint64(body), Version{root: readRef(body[8:]), Live: int64(order.Uint64(body[24:]))}, metadata
}

// Commit makes v the durable content of its file, together with metadata of up to 4,000 bytes.
func (v Version) Commit(metadata []byte) error { return v.commit(magic, metadata) }

// CommitNewer is like Commit, but is for content that version 0.2 would misread. It marks the file
// as format 2. That format is the same as format 1, but version 0.2 refuses to open it.
func (v Version) CommitNewer(metadata []byte) error { return v.commit(magicNewer, metadata) }

// commit syncs the nodes of v, then writes a header with this magic over the older of the two, and
// syncs again.
func (v Version) commit(magic string, metadata []byte) error {
	f := v.File
	if err := v.SyncAndVerify(); err != nil {
		return err
	}

	// Revert must keep these nodes, since the header may reach the disk even if its write fails.
	f.committedEnd = f.end
	number := f.lastCommit + 1
	header := order.AppendUint64(append(make([]byte, 4, headerBytes), magic...), number)
	header = v.root.append(header)
	header = order.AppendUint64(header, uint64(v.Live))
	header = order.AppendUint16(header, uint16(len(metadata)))
	header = append(header, metadata...)[:headerBytes]
	order.PutUint32(header, checksum(header[4:]))
	if _, err := f.fd.WriteAt(header, int64(number%2)*headerBytes); err != nil {
		return err
	}

	crashpoint.Here(crashpoint.FlushHeader)
	if err := f.Sync(); err != nil {
		return err
	}
	f.lastCommit = number
	return nil
}

// Sync waits until the disk has what was written. If it fails, it calls Revert, because the kernel
// may have dropped the unwritten pages, and no later sync would write them.
func (f *File) Sync() error {
	err := f.pool.Sync(f.fd)
	if err != nil {
		f.Revert()
	}
	return err
}

// Evict removes the file's last n bytes from the operating system's page cache. They must have
// been synced.
func (f *File) Evict(n int64) { pagecache.Evict(f.fd, max(f.end-n, 0), 0) }

// Revert discards the nodes that merges have written since the last Commit. The Versions that those
// merges have returned must not be used afterwards.
func (f *File) Revert() {
	f.end, f.verifiedEnd = f.committedEnd, f.committedEnd
	_ = f.fd.Truncate(f.end) // only to free the disk space
	f.pool.forgetAll(&f.cache)
}

// mergeOffset returns the offset at which a merge writes its first node. For the first merge after
// a commit, that is the start of a new page, so that a torn write cannot damage the committed
// nodes.
func (f *File) mergeOffset() int64 {
	if f.end > f.committedEnd {
		return f.end
	}
	return (f.end + pageBytes - 1) / pageBytes * pageBytes
}

// Rename moves the file. The caller syncs the directory.
func (f *File) Rename(path string) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	err := os.Rename(f.path, path)
	if err == nil {
		f.path = path
	}
	return err
}

// Hold opens the file if it is closed, and keeps it open until Release is called. Like Release,
// CloseIfIdle and Retire, it does nothing to a nil File.
func (f *File) Hold() error {
	if f == nil {
		return nil
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.fd == nil {
		end := f.beginRead()
		fd, err := os.OpenFile(f.path, os.O_RDWR, 0)
		end()
		if errors.Is(err, fs.ErrNotExist) {
			return gone(f.path)
		} else if err != nil {
			return err
		}
		f.fd = fd
		f.pool.open.Add(1)
	}
	f.holders++
	return nil
}

// Release ends a Hold. If no holder is left, it closes the file if that is retired, or if the pool
// has too many open files.
func (f *File) Release() {
	f.closeIf(func() bool {
		f.holders--
		return f.retired || f.pool.OpenFiles() > f.pool.MaxOpen
	})
}

// CloseIfIdle closes the file and empties its cache unless it is held, and reports whether it
// is closed.
func (f *File) CloseIfIdle() bool {
	closed := f.closeIf(func() bool { return true })
	if closed && f != nil {
		f.pool.forgetAll(&f.cache)
	}
	return closed
}

// Retire marks the file as not needed any more, and closes it as soon as nobody holds it. Hold must
// not be called afterwards.
func (f *File) Retire() {
	f.closeIf(func() bool {
		f.retired = true
		return true
	})
}

// closeIf calls wanted under f.mu. If that returns true and nobody holds the file, it closes the
// descriptor. It reports whether the file is closed afterwards.
func (f *File) closeIf(wanted func() bool) (closed bool) {
	if f == nil {
		return true
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	if wanted() && f.holders == 0 && f.fd != nil {
		_ = f.fd.Close() // Commit has synced all that counts
		f.fd = nil
		f.pool.open.Add(-1)
	}
	if f.retired && f.fd == nil {
		f.pool.forgetAll(&f.cache)
	}
	return f.fd == nil
}

// read returns the node that r refers to, from the cache if it is there. Otherwise it reads the
// node from the disk and verifies its checksum. A scan passes a buffer, which reads ahead, and its
// nodes are not cached. If buffer is nil, the node is read into new memory, and cached unless it
// is large.
func (f *File) read(r ref, buffer *window) (node, error) {
	if n := f.cache.get(r); n != nil {
		return n, nil
	}
	n, err := f.fetch(r, cmp.Or(buffer, new(window)))
	if err == nil && len(n) <= maxCacheNode && buffer == nil {
		f.pool.addToCache(&f.cache, r, n)
	}
	return n, err
}

// beginRead calls f.BeginRead, if that is set. The result is never nil.
func (f *File) beginRead() (end func()) {
	if f.BeginRead == nil {
		return func() {}
	}
	return f.BeginRead()
}

var errChecksum = errors.New("the checksum differs")

// fetch reads a node into buffer and verifies its checksum. After a failure it reads the node once
// more, without reading ahead: the error may be transient, or may belong to the bytes after
// the node.
func (f *File) fetch(r ref, buffer *window) (n node, err error) {
	defer f.beginRead()()
	for range 2 {
		n, err = buffer.read(f.fd, r)
		if err == nil && checksum(n) == r.sum {
			return n, nil
		}
		buffer.empty()
	}
	return nil, f.readError(r, cmp.Or(err, errChecksum))
}

// readError turns an error from reading a node into an ErrDamaged, if it shows that the file
// is damaged. It returns other errors as they are. The argument at locates the node, and is zero
// for the headers.
func (f *File) readError(at ref, err error) error {
	if err == io.EOF || err == errChecksum || errors.Is(err, syscall.EIO) {
		return f.damage(at, err)
	}
	return err
}

// damage is an ErrDamaged with its location. The zero ref stands for the headers.
type damage struct {
	path  string
	at    ref
	cause error
}

func (f *File) damage(at ref, cause error) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	return &damage{path: f.path, at: at, cause: cause}
}

func (d *damage) Error() string {
	return fmt.Sprintf("%v: %s at byte %d: %v", ErrDamaged, d.path, d.at.offset, d.cause)
}

// Is matches ErrDamaged, and syscall.EIO if that is the cause. It hides io.EOF, which callers would
// take for a regular end.
func (d *damage) Is(target error) bool {
	return target == ErrDamaged || (target == syscall.EIO && errors.Is(d.cause, target))
}

var errGone = errors.New("is gone")

func gone(path string) error { return fmt.Errorf("%w: %s %w", ErrDamaged, path, errGone) }
