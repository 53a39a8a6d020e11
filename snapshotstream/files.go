package snapshotstream

import (
	"bufio"
	"errors"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"syscall"

	"flotilla/internal/sys/fileutil"
	"flotilla/internal/sys/pagecache"
)

// Files is the file system in which a Store keeps its snapshots. It must be safe for concurrent
// use. Package snapshottest has an implementation in memory that simulates power cuts.
type Files interface {
	// Create creates a file for reading and writing, with mode 0600. If the file exists, Create
	// fails with fs.ErrExist rather than truncate it, because that file may have readers.
	Create(path string) (File, error)
	// Open opens a file for reading and writing.
	Open(path string) (File, error)
	Rename(from, to string) error
	// Remove removes a file or an empty directory.
	Remove(path string) error
	// Mkdir creates a directory with mode 0700. It is no error if the directory exists.
	Mkdir(dir string) error
	// SyncDir makes a directory's entries durable: a rename without it may not survive a power cut.
	SyncDir(dir string) error
	// List returns the names in dir, in any order.
	List(dir string) ([]string, error)
}

// File is an open file. Bytes are durable once Sync has returned nil.
type File interface {
	io.ReaderAt
	io.WriterAt
	io.Closer
	Sync() error
	Size() (int64, error)
}

// osFiles is the real file system.
type osFiles struct{}

type osFile struct{ *os.File }

// WriteAt writes b, and also has the system begin to write the file's completed parts to the disk.
func (f osFile) WriteAt(b []byte, offset int64) (int, error) {
	return pagecache.WriteAt(f.File, b, offset)
}

func (f osFile) Size() (int64, error) {
	info, err := f.Stat()
	if err != nil {
		return 0, err
	}
	return info.Size(), nil
}

// readAheadBytes is how much fromDisk reads at a time.
const readAheadBytes = 1 << 20

// fromDisk returns a reader of the snapshot file with header h. The reader allows one byte more
// than the expected size, so that the caller notices if the file is too long.
//
// For a real file it bypasses the page cache. A caller that has read a whole snapshot without an
// error assumes that the copy on the disk is intact, and the cache could hide damage there.
func fromDisk(file io.ReaderAt, h *Header) io.Reader {
	size := h.FileSize() + 1
	if f, ok := file.(osFile); ok {
		return bufio.NewReaderSize(
			io.NewSectionReader(pagecache.NewUncachedReader(f.File, f.Name()), 0, size),
			int(min(size, readAheadBytes)),
		)
	}
	return io.NewSectionReader(file, 0, size)
}

// opened converts the result of opening an os.File to a File.
func opened(f *os.File, err error) (File, error) {
	if err != nil {
		return nil, err
	}
	return osFile{f}, nil
}

func (osFiles) Create(path string) (File, error) {
	return opened(fileutil.OpenFile(path, os.O_RDWR|os.O_CREATE|os.O_EXCL, 0o600))
}
func (osFiles) Open(path string) (File, error) { return opened(os.OpenFile(path, os.O_RDWR, 0)) }
func (osFiles) Remove(path string) error       { return os.Remove(path) }

// Rename renames a file, or copies it if the two paths lie on different volumes (EXDEV). That can
// happen when a snapshot moves from recv/, the directory in which it was received, to snap/, where
// snapshots are kept. The copy is durable under its name before the original is removed.
func (osFiles) Rename(from, to string) error {
	if err := os.Rename(from, to); !errors.Is(err, syscall.EXDEV) {
		return err
	}
	original, err := os.Open(from)
	if err != nil {
		return err
	}
	defer original.Close()

	temp := to + tmpSuffix // after a crash, the next start removes it
	copied, err := fileutil.OpenFile(temp, os.O_WRONLY|os.O_CREATE|os.O_TRUNC, 0o600)
	if err != nil {
		return err
	}

	_, err = io.Copy(copied, original)
	err = errors.Join(err, copied.Sync(), copied.Close())
	if err == nil {
		err = os.Rename(temp, to)
	}
	if err != nil {
		return errors.Join(err, os.Remove(temp))
	}

	if err := fileutil.SyncDir(filepath.Dir(to)); err != nil {
		return err
	}
	return os.Remove(from)
}

func (osFiles) Mkdir(dir string) error {
	if err := fileutil.Mkdir(dir); err != nil && !errors.Is(err, fs.ErrExist) {
		return err
	}
	return nil
}

func (osFiles) SyncDir(dir string) error { return fileutil.SyncDir(dir) }

func (osFiles) List(dir string) ([]string, error) {
	entries, err := os.ReadDir(dir)
	names := make([]string, 0, len(entries))
	for _, e := range entries {
		names = append(names, e.Name())
	}
	return names, err
}

// readOnly is the real file system for tools that only inspect snapshots. It opens files read-only
// and treats a missing directory as empty.
type readOnly struct{ osFiles }

func (readOnly) Open(path string) (File, error) { return opened(os.Open(path)) }

func (readOnly) List(dir string) ([]string, error) {
	names, err := osFiles{}.List(dir)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	return names, err
}

// removeIfExists removes path if it is there.
func removeIfExists(files Files, path string) error {
	if err := files.Remove(path); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return nil
}
