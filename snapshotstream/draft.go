package snapshotstream

import (
	"cmp"
	"crypto/sha256"
	"fmt"
	"io"
)

// draft is a snapshot file that is being written under a temporary name. It serves both a Writer,
// which saves a group's state, and a Staged, which imports a snapshot for a group that has no
// id yet.
//
// The file consists of a header, the body and a trailer, but the header's ID depends on the body.
// So the parts are written out of order:
//  1. create leaves room for the header.
//  2. Write passes the body to a chunker, which cuts it into chunks and computes its checksum.
//  3. writeTrailer ends the body.
//  4. publish fills in the header, syncs the file, and renames it.
type draft struct {
	s      *Store
	header Header
	path   string
	// lengthKnown says that header.BodyLength is known in advance, and that the disk's free space
	// was checked for it. Otherwise Write checks the space as the body grows.
	lengthKnown bool

	file           File
	body           *chunker
	spaceCheckedAt uint64 // length of the body when the free space was last checked
	synced         uint64 // length of the body when it was last synced
	// sum is the checksum of the body, which writeTrailer sets. ended says that the file is closed.
	sum   [sha256.Size]byte
	ended bool
}

var errBodyLength = fmt.Errorf("%w: body length", ErrHeader)

// create creates the file. The body is written behind the space that is left for the header.
func (d *draft) create() (err error) {
	d.file, err = d.s.files.Create(d.path)
	d.body = newChunker(io.NewOffsetWriter(d.file, d.header.filePosition(0)), d.header.ChunkSize)
	return err
}

// Write appends to the body. After an error all further writes fail.
func (d *draft) Write(p []byte) (int, error) {
	// A failed check is stored in d.body.err, which makes the write below and all later ones fail.
	switch length := d.body.length() + uint64(len(p)); {
	case d.body.err != nil:
		// Keep the first error.
	case length > MaxBody, d.lengthKnown && length > d.header.BodyLength:
		d.body.err = errBodyLength
	case !d.lengthKnown && length > d.spaceCheckedAt+spaceCheckBytes:
		d.spaceCheckedAt = length
		d.body.err = d.s.checkSpace(int64(len(p)), length)
	}
	n, err := d.body.Write(p)
	// Sync at intervals, so that little is left for the final sync.
	if err == nil && d.body.length() > d.synced+syncIntervalBytes {
		d.synced = d.body.length()
		d.body.err = d.file.Sync()
	}
	return n, d.body.err
}

// writeTrailer writes the body's last chunk, and after it the trailer with the body's length and
// checksum.
func (d *draft) writeTrailer() (err error) {
	d.sum, err = d.body.finish()
	if err != nil {
		return err
	}
	if d.lengthKnown && d.body.offset != d.header.BodyLength {
		return errBodyLength
	}
	d.header.BodyLength = d.body.offset
	_, err = d.file.WriteAt(appendTrailer(nil, d.header.BodyLength, d.sum), d.header.filePosition(d.header.BodyLength))
	return err
}

// publish writes the header and makes the file a snapshot of its group. It calls ready under the
// group's lock, just before the rename. If ready returns an error, the snapshot is not published.
func (d *draft) publish(ready func() error) error {
	h := &d.header
	h.ID = h.idOf(d.sum)
	if _, err := d.file.WriteAt(AppendHeader(nil, h), 0); err != nil {
		return err
	}

	// The bytes must be durable before the file gets its name.
	if err := d.file.Sync(); err != nil {
		return err
	}

	g := d.s.group(h.Group)
	g.mu.Lock()
	defer g.mu.Unlock()
	// Give up if ready fails, or if the group has meanwhile got a snapshot that is at least as new.
	if err := cmp.Or(ready(), g.checkIsNewer(&h.State)); err != nil {
		return err
	}
	if err := publish(d.s.files, d.path, d.s.paths.file(h, snapSuffix)); err != nil {
		return err
	}

	d.end()
	// A group has one Writer at a time, whose draft is g.creating. Clear that field, so that the
	// next Writer can begin.
	if g.creating == d {
		g.creating = nil
	}
	d.s.addSnapshot(g, *h)
	return nil
}

// end closes the file, unless it has done so before. The error of Close does not matter, because
// the file is either synced or discarded.
func (d *draft) end() {
	if !d.ended {
		d.ended = true
		_ = d.file.Close()
	}
}
