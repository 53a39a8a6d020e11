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
// The file is never modified. While it is open, the store does not delete it, even if the group has
// newer snapshots.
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

// Open opens the snapshot of a group at index. It returns ErrNotHeld if the store has no such
// snapshot, or an error of the file system.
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
	// g.stored has the group's files, newest first.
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

// Body returns a Decoder for the body. The data is verified only once the Decoder has returned
// io.EOF. If it returns ErrCorrupt, call Store.SetAside, so that the damaged file is not
// used again.
func (x *Snapshot) Body() (*Decoder, error) {
	d, err := NewDecoder(fromDisk(x.file, &x.stored.header))
	if err != nil {
		return nil, err
	}
	// The file is a valid snapshot, but not the one that the store expects here.
	if !d.header.equal(&x.stored.header) {
		return nil, corrupt("header", 0, ErrPlace)
	}
	return d, nil
}

// Chunk appends to dst the chunk that begins at the given body offset, including its prefix, and
// verifies it.
func (x *Snapshot) Chunk(dst []byte, offset uint64) ([]byte, error) {
	if x.reference != nil {
		// Remember that this reference is being sent. An interrupted transfer can then resume from
		// it, even after a newer reference was made.
		x.g.lastSentRef.Store(x.reference)
	}
	return readFileChunk(dst, x.file, &x.stored.header, offset)
}

// Trailer returns the verified trailer.
func (x *Snapshot) Trailer() ([]byte, error) { return readFileTrailer(x.file, &x.stored.header) }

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

// readFileHeader reads the header of a file.
func readFileHeader(f File) (Header, error) {
	return readHeader(io.NewSectionReader(f, 0, MaxHeader))
}

// readFileChunk reads the chunk at the given body offset from the file f, whose header is h. It
// appends the chunk to dst, including its prefix, and verifies it.
func readFileChunk(dst []byte, f io.ReaderAt, h *Header, offset uint64) ([]byte, error) {
	assert.That(h.Boundary(offset) && offset < h.BodyLength, "no chunk of snapshot %s begins at %d", h.ID, offset)
	n := ChunkLead + h.ChunkAt(offset)
	start := len(dst)
	dst = append(dst, make([]byte, n)...)
	err := readFull(io.NewSectionReader(f, h.filePosition(offset), int64(n)), dst[start:], "chunk", offset)
	if err != nil {
		return dst[:start], err
	}
	return dst, checkChunk(dst[start:], offset)
}

// endOfIntactChunks verifies the chunks of f between the body offsets from and to. It returns the
// offset at which the intact chunks end. If that is before to, it also returns the error of the
// chunk that begins there.
func endOfIntactChunks(f File, h *Header, from, to uint64) (end uint64, err error) {
	var buf []byte
	for end = from; end < to; end += uint64(h.ChunkAt(end)) {
		buf, err = readFileChunk(buf[:0], f, h, end)
		if err != nil {
			break
		}
	}
	return end, err
}

// readFileTrailer reads and verifies the trailer of the file f, whose header is h.
func readFileTrailer(f io.ReaderAt, h *Header) ([]byte, error) {
	b := make([]byte, TrailerSize)
	at := h.filePosition(h.BodyLength)
	if err := readFull(io.NewSectionReader(f, at, TrailerSize), b, "trailer", uint64(at)); err != nil {
		return nil, err
	}
	_, err := parseTrailer(b, h)
	return b, err
}
