// Package sparse lets os.CopyFS keep the holes of files.
//
// The log's files are mostly holes, and a plain copy of a new node's directory writes hundreds of
// megabytes of zeros.
package sparse

import (
	"errors"
	"io"
	"io/fs"
	"os"

	"golang.org/x/sys/unix"
)

// DirFS is os.DirFS for use as the source of os.CopyFS.
func DirFS(dir string) fs.FS { return dirFS{os.DirFS(dir).(fs.ReadLinkFS)} }

type dirFS struct{ fs.ReadLinkFS }

func (d dirFS) Open(name string) (fs.File, error) {
	f, err := d.ReadLinkFS.Open(name)
	if err != nil {
		return nil, err
	}
	return file{f.(*os.File)}, nil
}

type file struct{ *os.File }

// WriteTo copies the whole file, without its holes, to w. That must be an empty *os.File.
func (f file) WriteTo(w io.Writer) (int64, error) {
	to := w.(*os.File)
	size, err := f.Seek(0, io.SeekEnd)
	if err != nil {
		return 0, err
	}
	for end := int64(0); ; {
		start, err := f.Seek(end, unix.SEEK_DATA)
		if errors.Is(err, unix.ENXIO) { // no data follows
			return size, to.Truncate(size)
		} else if err != nil {
			return 0, err
		}
		end, err = f.Seek(start, unix.SEEK_HOLE)
		if err != nil {
			return 0, err
		}
		if _, err := io.Copy(io.NewOffsetWriter(to, start), io.NewSectionReader(f, start, end-start)); err != nil {
			return 0, err
		}
	}
}
