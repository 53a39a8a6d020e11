package archive

import (
	"bytes"
	"crypto/sha256"
	"errors"
	"fmt"
	"hash"
	"io"

	"flotilla/catalog"
	"flotilla/internal/util/assert"
	"flotilla/raft/wire"
	"flotilla/snapshotstream"
)

// ErrGroup means that a snapshot is not of the expected group, that it needs a higher machine
// version than the archive's catalog requires, or that group 0's state is not a valid catalog.
var ErrGroup = errors.New("snapshot does not belong here")

// Writer writes an archive, which is the backup of a cluster in one file. The file has three parts:
//
//  1. A header with the manifest, which describes the backup. NewWriter writes it.
//  2. One snapshot per group, each preceded by a record with its length. The caller asks Next which
//     group is due, and passes that group's snapshot to Add.
//  3. A trailer with the number of groups, and the size and checksum of all that precedes it. Close
//     writes it.
//
// The first snapshot is that of group 0 (wire.MetadataGroup). Its state is the catalog, which lists
// the other groups, called data groups. They follow in order of id.
//
// An error is permanent and leaves the archive incomplete. A Writer is not safe for concurrent use.
type Writer struct {
	out     *hashingWriter
	lead    []byte                // the header
	meta    snapshotstream.Header // of group 0
	catalog *catalog.View         // nil until group 0 has been added
	skipped []wire.GroupID        // in the catalog, but left out (File.Skip)
	left    []wire.GroupID        // the groups that are still to be added
	groups  int                   // how many groups were added
	sum     [32]byte
	err     error
	closed  bool
}

// hashingWriter counts and hashes what goes through it.
type hashingWriter struct {
	w   io.Writer
	sum hash.Hash
	n   uint64
	err error // the first failure of w
}

// Write implements io.Writer.
func (h *hashingWriter) Write(p []byte) (int, error) {
	n, err := h.w.Write(p)
	h.sum.Write(p[:n])
	h.n += uint64(n)
	if h.err == nil {
		h.err = err
	}
	return n, err
}

// NewWriter writes the header with the manifest m to w, and returns a Writer for the rest. It fails
// with ErrManifest if m is invalid, or with the error of w.
func NewWriter(w io.Writer, m Manifest) (*Writer, error) {
	if err := m.Validate(); err != nil {
		return nil, err
	}
	return newWriter(w, appendHeader(nil, &m))
}

// newWriter is NewWriter for a header that is encoded already.
func newWriter(w io.Writer, lead []byte) (*Writer, error) {
	aw := &Writer{
		out:  &hashingWriter{w: w, sum: sha256.New()},
		lead: lead,
		left: []wire.GroupID{wire.MetadataGroup},
	}
	if _, err := aw.out.Write(lead); err != nil {
		return nil, fmt.Errorf("write the preamble of an archive: %w", err)
	}
	return aw, nil
}

// Next returns the group whose snapshot must be added next, or false if all have been added.
func (aw *Writer) Next() (wire.GroupID, bool) {
	if len(aw.left) == 0 {
		return 0, false
	}
	return aw.left[0], true
}

// Catalog returns group 0's state once its snapshot has been added, and nil before.
func (aw *Writer) Catalog() *catalog.View { return aw.catalog }

// Bytes returns the number of bytes written so far.
func (aw *Writer) Bytes() uint64 { return aw.out.n }

// Sum returns the archive's checksum, the same as Reader.Sum. It is valid after Close.
func (aw *Writer) Sum() [32]byte { return aw.sum }

// Add verifies the snapshot of the group that Next returns, and copies it to the archive. r must
// hold exactly that snapshot. Add fails with ErrGroup, with an error of snapshotstream.Decoder, or
// with an I/O error.
func (aw *Writer) Add(r io.Reader) (snapshotstream.Header, error) {
	assert.That(len(aw.left) > 0 && !aw.closed, "an archive has all its groups already")
	if aw.err != nil {
		return snapshotstream.Header{}, aw.err
	}

	h, err := aw.add(r)
	if aw.out.err != nil {
		// Writing the archive has failed. The decoder reads through a TeeReader, and so has
		// reported that as a failed read. Report the real cause instead.
		err = fmt.Errorf("write archive at byte %d: %w", aw.out.n, aw.out.err)
	}
	if err != nil {
		aw.err = fmt.Errorf("save group %d: %w", aw.left[0], err)
		return snapshotstream.Header{}, aw.err
	}

	aw.left, aw.groups = aw.left[1:], aw.groups+1
	if h.Group == wire.MetadataGroup {
		aw.meta, aw.left = h, dataGroups(aw.catalog)
	}
	return h, nil
}

func (aw *Writer) add(r io.Reader) (snapshotstream.Header, error) {
	var header bytes.Buffer
	// The decoder's input is copied to the archive as it is read. The snapshot's header first goes
	// to a buffer, because the record that precedes it needs the snapshot's length. copied is a
	// writer whose target can be switched, from that buffer to the archive.
	copied := &struct{ io.Writer }{&header}
	d, err := snapshotstream.NewDecoder(io.TeeReader(r, copied))
	if err != nil {
		return snapshotstream.Header{}, err
	}

	h := d.Header()
	if h.Group != aw.left[0] {
		return h, fmt.Errorf("%w: it is one of group %d", ErrGroup, h.Group)
	}
	// A restored cluster refuses old programs by its catalog, so that must cover each state.
	if aw.catalog != nil && h.MachineVersion > aw.catalog.Machine().Required {
		return h, fmt.Errorf("%w: the machine version has risen to %d since group 0 was saved, so begin again",
			ErrGroup, h.MachineVersion)
	}
	prefix := appendGroup(nil, uint64(h.FileSize()))
	if _, err := aw.out.Write(append(prefix, header.Bytes()...)); err != nil {
		return h, err
	}

	copied.Writer = aw.out
	if h.Group != wire.MetadataGroup {
		// Reading the body verifies it, and copies it to the archive as a side effect.
		_, err = io.Copy(io.Discard, d)
		return h, err
	}
	aw.catalog, err = catalogOf(d)
	return h, err
}

// catalogOf decodes group 0's state. It returns an ErrGroup if the state is not a catalog.
func catalogOf(d *snapshotstream.Decoder) (*catalog.View, error) {
	h := d.Header()
	if h.BodyLength > catalog.MaxState {
		return nil, fmt.Errorf("%w: a catalog of %d bytes", ErrGroup, h.BodyLength)
	}
	b, err := io.ReadAll(d)
	if err != nil {
		return nil, err
	}
	s, err := catalog.ReadState(h.Index, bytes.NewReader(b))
	if err != nil && !errors.Is(err, catalog.ErrNewerFormat) {
		err = fmt.Errorf("%w: %w", ErrGroup, err)
	}
	return s, err
}

// dataGroups returns the ids of the groups that are not deleted, except group 0.
func dataGroups(s *catalog.View) (ids []wire.GroupID) {
	for g := range s.Live() {
		if g.ID != wire.MetadataGroup {
			ids = append(ids, g.ID)
		}
	}
	return ids
}

// Close writes the trailer. It does not close the underlying writer. It fails with ErrGroup if a
// group has not been added yet.
func (aw *Writer) Close() error {
	if aw.closed || aw.err != nil {
		return aw.err
	}
	if id, more := aw.Next(); more {
		return fmt.Errorf("%w: group %d is still missing", ErrGroup, id)
	}
	if len(aw.skipped) > 0 {
		return fmt.Errorf("%w: the catalog still lists group %d, which was skipped", ErrGroup, aw.skipped[0])
	}
	aw.closed, aw.sum = true, [32]byte(aw.out.sum.Sum(nil))
	if _, err := aw.out.Write(appendTrailer(nil, aw.groups, aw.out.n, aw.sum)); err != nil {
		aw.err = fmt.Errorf("write trailer of an archive: %w", err)
	}
	return aw.err
}
