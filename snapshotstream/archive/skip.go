package archive

import (
	"errors"
	"fmt"
	"io"

	"flotilla/internal/util/assert"
	"flotilla/snapshotstream"
)

// This file lets a File follow a cluster whose groups are deleted while it is saved. The catalog is
// at the start of the archive, and lists the groups that follow. So leaving out a group means to
// change what has been written already.

// Skip goes on without the data group that Next returns, because it has been deleted since the
// catalog was saved. No keys of kv may be routed to it. Call DropSkipped before Commit.
func (f *File) Skip() {
	assert.That(f.catalog != nil && len(f.left) > 0, "only a data group that is due can be skipped")
	f.skipped = append(f.skipped, f.left[0])
	f.left = f.left[1:]
}

// DropSkipped rewrites the saved catalog so that it shows the skipped groups as deleted. It returns
// the header that the snapshot of group 0 has afterwards. If any group was skipped, it reads and
// writes the whole file once, in place. An error is permanent.
func (f *File) DropSkipped() (snapshotstream.Header, error) {
	if f.err == nil && len(f.skipped) > 0 {
		if err := f.rewriteCatalog(); err != nil {
			f.err = fmt.Errorf("save to %s: %w", f.path, err)
		}
	}
	return f.meta, f.err
}

// rewriteCatalog writes the archive again over itself. The new catalog is no longer than the old
// one, so every byte of the data groups is read before its place is overwritten.
func (f *File) rewriteCatalog() error {
	if err := f.buffer.Flush(); err != nil {
		return err
	}
	saved := f.Writer
	catalogStart := int64(len(saved.lead) + groupSize)
	dataStart := catalogStart + saved.meta.FileSize()
	oldCatalog := io.NewSectionReader(f.file, catalogStart, saved.meta.FileSize())
	data := io.NewSectionReader(f.file, dataStart, int64(saved.out.n)-dataStart)

	newCatalog, err := without(oldCatalog, saved.skipped, saved.meta.ChunkSize)
	if err != nil {
		return err
	}
	if int64(newCatalog.Len()) > saved.meta.FileSize() {
		return errors.New("the catalog has grown by leaving out groups")
	}

	if err := f.rewind(); err != nil {
		return err
	}
	if _, err := f.Writer.Add(newCatalog); err != nil {
		return err
	}
	if _, err := io.Copy(f.out, data); err != nil {
		return err
	}
	f.left, f.groups = saved.left, saved.groups
	if err := f.buffer.Flush(); err != nil {
		return err
	}
	return f.file.Truncate(int64(f.out.n))
}

// Restart discards all snapshots, so that group 0 is due again. An error is permanent.
func (f *File) Restart() error {
	if f.err != nil {
		return f.err
	}
	err := f.file.Truncate(0)
	if err == nil {
		err = f.rewind()
	}
	if err != nil {
		f.err = fmt.Errorf("save to %s: %w", f.path, err)
	}
	return f.err
}

// rewind gives f a new Writer with the same manifest, which begins at the start of the file.
func (f *File) rewind() error {
	f.buffer.Reset(f.file)
	if _, err := f.file.Seek(0, io.SeekStart); err != nil {
		return err
	}
	w, err := newWriter(f.buffer, f.lead)
	if err == nil {
		f.Writer = w
	}
	return err
}
