package pagecache

import (
	"errors"
	"io"
	"os"
	"syscall"
	"unsafe"
)

const (
	// blockBytes is the alignment that direct I/O requires of file offsets, lengths and memory
	// addresses.
	blockBytes = 4096
	// chunkBytes is the most that one system call reads. It bounds an UncachedReader's memory.
	chunkBytes = 1 << 20
)

// errReplaced says that the reader's path has been removed, or names another file.
var errReplaced = errors.New("the file was replaced or removed")

// UncachedReader reads what a file holds on the disk, rather than the copy in the page cache. It
// uses direct I/O, which neither reads nor changes that cache. Each read waits for the disk, so
// callers should read large chunks. It is not safe for concurrent use.
//
// The caller's file is not open for direct I/O. So each read opens the file again by its path,
// checks that this is still the same file, and closes it afterwards.
//
// If the file system has no direct I/O, or the path no longer names the file, the reader asks the
// system to drop the cached pages, and then reads normally. That is less reliable, because the
// system does not drop pages that are mapped or not yet written.
type UncachedReader struct {
	file   *os.File
	path   string
	buffer []byte
}

// NewUncachedReader returns a reader of file, whose present name is path. The caller keeps file
// open while it uses the reader.
func NewUncachedReader(file *os.File, path string) *UncachedReader {
	return &UncachedReader{file: file, path: path}
}

// ReadAt implements io.ReaderAt.
func (r *UncachedReader) ReadAt(b []byte, offset int64) (int, error) {
	n, err := r.readDirect(b, offset)
	if unavailable(err) {
		r.evict(offset, len(b))
		return r.file.ReadAt(b, offset)
	}
	return n, err
}

// evict asks the system to drop a range from the page cache. It widens the range to whole huge
// pages, because the system keeps a huge page that is covered only in part.
func (r *UncachedReader) evict(offset int64, n int) {
	const huge = 2 << 20
	from := offset / huge * huge
	// The length reaches to the first boundary of a huge page after the end of the range.
	Evict(r.file, from, (offset+int64(n)-from)/huge*huge+huge)
}

// unavailable reports whether err means that the file cannot be read directly at all.
func unavailable(err error) bool {
	return errors.Is(err, errReplaced) || errors.Is(err, syscall.EINVAL) || errors.Is(err, errors.ErrUnsupported)
}

// readDirect fills b by direct I/O, which must read whole blocks into aligned memory.
func (r *UncachedReader) readDirect(b []byte, offset int64) (done int, _ error) {
	direct, err := r.checkSameFile(openDirect(r.path))
	if err != nil {
		return 0, err
	}
	defer direct.Close()

	for done < len(b) {
		at := offset + int64(done)
		// The read must begin at a block's start. skip is the number of unwanted bytes before at.
		skip := int(at % blockBytes)
		blocks := r.aligned(min(skip+len(b)-done, chunkBytes))
		// Use Seek and Read instead of ReadAt. After a short read, ReadAt would read again at an
		// unaligned offset, which direct I/O refuses.
		if _, err := direct.Seek(at-int64(skip), io.SeekStart); err != nil {
			return done, err
		}
		n, err := direct.Read(blocks)
		if err != nil {
			return done, err
		}
		if n <= skip {
			return done, io.EOF
		}
		done += copy(b[done:], blocks[skip:n])
	}
	return done, nil
}

// checkSameFile takes the result of opening r.path, and returns it if it is the reader's file.
// Otherwise it returns errReplaced or another error.
func (r *UncachedReader) checkSameFile(opened *os.File, err error) (*os.File, error) {
	if errors.Is(err, os.ErrNotExist) {
		return nil, errReplaced
	} else if err != nil {
		return nil, err
	}
	want, wantErr := r.file.Stat()
	got, gotErr := opened.Stat()
	err = errors.Join(wantErr, gotErr)
	if err == nil && !os.SameFile(want, got) {
		err = errReplaced
	}
	if err != nil {
		return nil, errors.Join(err, opened.Close())
	}
	return opened, nil
}

// aligned returns a buffer whose address is a multiple of blockBytes, and whose length is n rounded
// up to whole blocks. The next call reuses the buffer.
func (r *UncachedReader) aligned(n int) []byte {
	n = (n + blockBytes - 1) / blockBytes * blockBytes
	if len(r.buffer) < n {
		b := make([]byte, n+blockBytes)
		// Skip to the first address that is a multiple of blockBytes. In unsigned arithmetic,
		// -address % blockBytes is the distance to that address.
		r.buffer = b[-uintptr(unsafe.Pointer(&b[0]))%blockBytes:]
	}
	return r.buffer[:n]
}
