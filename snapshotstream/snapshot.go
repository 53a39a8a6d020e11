package snapshotstream

import (
	"fmt"
	"io"
	"sync"

	"flotilla/internal/util/assert"
	"flotilla/raft/wire"
)

// Snapshot is a complete snapshot, open for reading. It is safe for concurrent use.
//
// A snapshot's file has a header, a body and a trailer. The body is the machine's state, cut into
// chunks. Before each chunk stands a prefix of ChunkLead bytes with its offset, length and
// checksum. A "body offset" counts only the bytes of the state, without header and prefixes.
//
// The file is never modified. The store prunes, that is deletes, all but the newest Kept files of a
// group, but it spares those that are open.
//
// A snapshot may instead be a reference. It then has no file, and points to a frozen state that the
// machine keeps on its own disk. A virtualFile presents that state as the bytes of a file.
type Snapshot struct {
	s      *Store
	g      *group
	stored *storedSnapshot
	file   readCloserAt
	closer sync.Once
	// reference is set if the snapshot has no file, and is read from the machine's own state.
	// Otherwise it is nil.
	reference *reference
}

// readCloserAt is a File or a virtualFile.
type readCloserAt interface {
	io.ReaderAt
	io.Closer
}

// Open opens the snapshot of a group at index. Errors: ErrNotHeld, or the file system's.
func (s *Store) Open(id wire.GroupID, index wire.Index) (*Snapshot, error) {
	g := s.group(id)
	g.mu.Lock()
	defer g.mu.Unlock()
	i := g.find(index)
	if i < 0 {
		return nil, fmt.Errorf("open snapshot %d of group %d: %w", index, id, ErrNotHeld)
	}
	return s.open(g, g.stored[i])
}

// openNewest opens the newest snapshot of a group, if its index is minIndex or higher. The first
// opening of a reference reads its whole state. During that pass, wait is called with the size of
// each piece. It may block to slow the pass down, and its error ends the call.
func (s *Store) openNewest(id wire.GroupID, minIndex wire.Index, wait func(bytes int) error) (*Snapshot, error) {
	if r := s.newestReference(id); r != nil && r.state.Index >= minIndex {
		return s.openReference(r, wait)
	}
	g := s.group(id)
	g.mu.Lock()
	defer g.mu.Unlock()
	if len(g.stored) == 0 || g.stored[0].header.Index < minIndex {
		return nil, fmt.Errorf("snapshot of group %d at %d or later: %w", id, minIndex, ErrNotHeld)
	}
	return s.open(g, g.stored[0])
}

// open opens the file of stored. The caller holds the group's lock.
func (s *Store) open(g *group, stored *storedSnapshot) (*Snapshot, error) {
	file, err := s.files.Open(s.paths.file(&stored.header, snapSuffix))
	if err != nil {
		return nil, fmt.Errorf("open snapshot %d of group %d: %w", stored.header.Index, g.id, err)
	}
	stored.readers++
	return &Snapshot{s: s, g: g, stored: stored, file: file}, nil
}

// Header returns the snapshot's header.
func (x *Snapshot) Header() Header { return x.stored.header }

// Body returns a Decoder for the body. Trust the data only after io.EOF. On an ErrCorrupt, call
// Store.SetAside.
func (x *Snapshot) Body() (*Decoder, error) {
	d, err := NewDecoder(fromDisk(x.file, &x.stored.header))
	if err != nil {
		return nil, err
	}
	if !d.header.equal(&x.stored.header) {
		return nil, corrupt("header", 0, ErrPlace)
	}
	return d, nil
}

// Chunk appends the chunk at the body offset to dst, with its prefix, and verifies it.
func (x *Snapshot) Chunk(dst []byte, offset uint64) ([]byte, error) {
	if x.reference != nil {
		// Remember that this reference is being sent, so that a broken transfer can find it again
		// after a newer one was made.
		x.g.sent.Store(x.reference)
	}
	return chunkIn(dst, x.file, &x.stored.header, offset)
}

// Trailer returns the verified trailer.
func (x *Snapshot) Trailer() ([]byte, error) { return trailerIn(x.file, &x.stored.header) }

// Close releases the file. It is idempotent.
func (x *Snapshot) Close() error {
	var err error
	x.closer.Do(func() {
		err = x.file.Close()
		x.g.mu.Lock()
		defer x.g.mu.Unlock()
		x.stored.readers--
		assert.That(x.stored.readers >= 0, "snapshot %s has %d readers", x.stored.header.ID, x.stored.readers)
		// The file may have been kept only because it was open.
		x.s.prune(x.g, Kept)
	})
	return err
}

// headerIn reads the header of a file.
func headerIn(f File) (Header, error) {
	return readHeader(io.NewSectionReader(f, 0, MaxHeader))
}

// chunkIn appends the chunk of h that begins at offset to dst.
func chunkIn(dst []byte, f io.ReaderAt, h *Header, offset uint64) ([]byte, error) {
	assert.That(h.Boundary(offset) && offset < h.BodyLength, "no chunk of snapshot %s begins at %d", h.ID, offset)
	n := ChunkLead + h.ChunkAt(offset)
	start := len(dst)
	dst = append(dst, make([]byte, n)...)
	err := readFull(io.NewSectionReader(f, h.at(offset), int64(n)), dst[start:], "chunk", offset)
	if err != nil {
		return dst[:start], err
	}
	return dst, checkChunk(dst[start:], offset)
}

// intactIn verifies the chunks between two offsets of the body. It returns the offset at which the
// intact chunks end, and the error of the chunk there, if any.
func intactIn(f File, h *Header, from, to uint64) (end uint64, err error) {
	var buf []byte
	for end = from; end < to; end += uint64(h.ChunkAt(end)) {
		buf, err = chunkIn(buf[:0], f, h, end)
		if err != nil {
			break
		}
	}
	return end, err
}

// trailerIn reads the trailer of h.
func trailerIn(f io.ReaderAt, h *Header) ([]byte, error) {
	b := make([]byte, TrailerSize)
	at := h.at(h.BodyLength)
	if err := readFull(io.NewSectionReader(f, at, TrailerSize), b, "trailer", uint64(at)); err != nil {
		return nil, err
	}
	_, err := parseTrailer(b, h)
	return b, err
}
