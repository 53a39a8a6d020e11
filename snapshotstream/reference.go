package snapshotstream

import (
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"slices"
	"sort"
	"sync"
	"sync/atomic"

	"flotilla/raft/wire"
)

// Source is a state machine's state as of one log index, which the machine keeps on disk itself. A
// snapshot can refer to a Source instead of copying the state. The machine may discard the state at
// any time, except while Hold pins it. The methods are safe for concurrent use.
type Source interface {
	// Size estimates the size of the state in bytes, in the same way on all replicas. It must
	// not block.
	Size() int64
	// Lapsed reports whether the machine has discarded the state. It must not block.
	Lapsed() bool
	// Hold keeps the state readable until release is called. If the state was discarded, the error
	// is ErrNotHeld.
	Hold() (release func(), err error)
	// AppendPiece appends to dst one segment of the state, which the caller must hold. The argument
	// from is a cursor: an opaque position at which the segment begins. A nil from means the first
	// segment. next is the cursor of the following segment, or nil after the last one. The same
	// cursor always gives the same segment. All segments together are the snapshot's body, the same
	// bytes that Frozen.WriteTo would write into a snapshot file.
	AppendPiece(dst, from []byte) (segment, next []byte, err error)
}

// fileReplacer is a Source that has lapsed from the start, because its machine has the state but
// offers no way to read it. ReplacesFiles reports whether the files that are no newer than the
// reference are to be removed. That is done once, when the reference is made: later, the machine
// may have lost its state and need such a file.
type fileReplacer interface {
	ReplacesFiles() bool
}

// reference is a snapshot without a file: its body is read from a Source. That saves copying a
// large state which the machine has on disk anyway. A reference lives in memory, and so ends with
// the process.
//
// The body is divided in two ways. The Source hands it out in segments, whose sizes it chooses
// itself. A transfer sends it in chunks of a fixed size, as they would lie in a snapshot file.
// virtualFile cuts the chunks from the segments.
//
// Before a transfer can begin, it needs the snapshot's ID, which depends on the checksum of the
// whole body. To resume at any chunk, it also needs the offset of each segment. Most references are
// never sent, so neither is computed when a reference is made. The first reader goes through the
// state once to learn both, and leaves them in sourceIndex.
type reference struct {
	// state says which group and log index the snapshot is of. The data is in source.
	state       State
	source      Source
	sourceIndex atomic.Pointer[sourceIndex]
}

// sourceIndex is the result of a pass through a Source: the snapshot's header, the checksum of its
// body, and where its segments begin. It never changes.
type sourceIndex struct {
	header   Header
	sum      [sha256.Size]byte
	segments []segment // by rising offset; none is empty
}

// segment locates one piece of a Source: its offset in the body, and the cursor for AppendPiece.
type segment struct {
	offset uint64
	cursor []byte
}

// addReference makes the state in source the newest snapshot of its group, and removes the group's
// older snapshot files (prune). A group keeps at most two references: the newest, and the one that
// was last sent to a peer. The latter stays so that a broken transfer can resume.
func (s *Store) addReference(state State, source Source) {
	g := s.group(state.Group)
	g.newestRef.Store(&reference{state: state, source: source})
	// Forget the reference that was last sent, if the machine has discarded its state.
	if sent := g.lastSentRef.Load(); sent != nil && sent.source.Lapsed() {
		g.lastSentRef.CompareAndSwap(sent, nil)
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	s.prune(g, Kept)
	if r, ok := source.(fileReplacer); ok && r.ReplacesFiles() {
		s.removeFiles(g, Kept, state.Index+1)
	}
}

// newestReference returns the newest snapshot of a group if that is a reference, and otherwise nil.
// A file is preferred to a reference at the same index. It does not wait for the disk.
func (s *Store) newestReference(id wire.GroupID) *reference {
	g := s.lookupGroup(id)
	if g == nil {
		return nil
	}
	if file, r := g.newestFile.Load(), g.newestRef.Load(); r != nil && (file == nil || file.Index < r.state.Index) {
		return r
	}
	return nil
}

// OpenReferences opens those snapshots of a group that have no file and refer to the machine's own
// state (see Shelf.Refer). It returns the ones from index minIndex to maxIndex that can still be
// read, the newest first.
//
// Opening such a snapshot for the first time reads the whole state. During that pass, wait is
// called with the size of each segment; it may block, and its error ends the call. Other errors are
// those of the Source.
func (s *Store) OpenReferences(
	id wire.GroupID,
	minIndex, maxIndex wire.Index,
	wait func(bytes int) error,
) (all []*Snapshot, _ error) {
	g := s.group(id)
	// A group has at most two references: the newest, and the one that was last sent. They may be
	// the same.
	for _, r := range slices.Compact([]*reference{g.newestRef.Load(), g.lastSentRef.Load()}) {
		if r == nil || r.state.Index < minIndex || r.state.Index > maxIndex {
			continue
		}
		snap, err := s.openReference(r, wait)
		if errors.Is(err, ErrNotHeld) {
			// The machine has discarded this state.
			continue
		}
		if err != nil {
			for _, opened := range all {
				err = errors.Join(err, opened.Close())
			}
			return nil, err
		}
		all = append(all, snap)
	}
	return all, nil
}

// openReference pins the state of r, and returns it as a Snapshot that reads from a virtualFile.
// Closing the Snapshot releases the state.
func (s *Store) openReference(r *reference, wait func(bytes int) error) (_ *Snapshot, err error) {
	defer func() {
		if err != nil {
			err = fmt.Errorf("open snapshot %d of group %d: %w", r.state.Index, r.state.Group, err)
		}
	}()
	release, err := r.source.Hold()
	if err != nil {
		return nil, err
	}

	index := r.sourceIndex.Load()
	// If two readers find no index at the same time, both scan the source. Sharing one scan would
	// make both fail when the wait function of one of them fails, for example on a timeout.
	if index == nil {
		index, err = r.scanSource(s.cfg.ChunkSize, wait)
		if err != nil {
			release()
			return nil, err
		}
		r.sourceIndex.Store(index)
	}

	file := &virtualFile{
		sourceIndex:   index,
		source:        r.source,
		release:       release,
		trailerAt:     index.header.filePosition(index.header.BodyLength),
		encodedHeader: AppendHeader(nil, &index.header),
		trailer:       appendTrailer(nil, index.header.BodyLength, index.sum),
	}
	return &Snapshot{
		s:         s,
		g:         s.group(r.state.Group),
		stored:    &storedSnapshot{header: index.header, readers: 1},
		file:      file,
		reference: r,
	}, nil
}

// scanSource reads the whole state and returns its index. The caller must have pinned the state
// with Hold.
func (r *reference) scanSource(chunkSize uint32, wait func(bytes int) error) (*sourceIndex, error) {
	index := &sourceIndex{header: Header{State: r.state, ChunkSize: chunkSize}}
	sum := sha256.New()
	var data, cursor []byte
	// The cursor is nil both before the first segment and after the last.
	for more := true; more; more = cursor != nil {
		at := segment{offset: index.header.BodyLength, cursor: cursor}
		var err error
		data, cursor, err = r.source.AppendPiece(data[:0], cursor)
		if err != nil {
			return nil, err
		}
		if len(data) > 0 {
			index.segments = append(index.segments, at)
		}
		sum.Write(data)
		index.header.BodyLength += uint64(len(data))
		if err := wait(len(data)); err != nil {
			return nil, err
		}
	}
	index.sum = [sha256.Size]byte(sum.Sum(nil))
	index.header.ID = index.header.idOf(index.sum)
	return index, index.header.Validate()
}

// virtualFile presents a reference as the bytes of a snapshot file: header, chunks and trailer. It
// cuts the chunks from the Source's segments on demand, and holds one segment and one chunk
// in memory.
type virtualFile struct {
	*sourceIndex
	source                 Source
	release                func()
	encodedHeader, trailer []byte // the encoded header and trailer
	// trailerAt is the position of the trailer in the file.
	trailerAt int64

	mu     sync.Mutex
	data   []byte // the segment that was read last
	dataAt uint64 // its offset in the body
	chunk  []byte // the chunk that was read last, with its ChunkLead bytes
	// chunkAt is the offset in the body at which the data of chunk begins.
	chunkAt uint64
}

// ReadAt implements io.ReaderAt.
func (f *virtualFile) ReadAt(p []byte, at int64) (n int, err error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	for n < len(p) {
		rest, err := f.bytesFrom(at + int64(n))
		if err != nil {
			return n, err
		}
		n += copy(p[n:], rest)
	}
	return n, nil
}

// bytesFrom returns the file's bytes from position at to the end of the header, chunk or trailer in
// which at lies.
func (f *virtualFile) bytesFrom(at int64) ([]byte, error) {
	size := int64(f.header.ChunkSize)
	afterHeader := at - int64(len(f.encodedHeader))
	switch {
	case afterHeader < 0:
		return f.encodedHeader[at:], nil
	case at >= f.trailerAt+TrailerSize:
		return nil, io.EOF
	case at >= f.trailerAt:
		return f.trailer[at-f.trailerAt:], nil
	}

	// In the file, each chunk has a prefix of ChunkLead bytes and then size bytes of data. Find the
	// chunk that contains the position. offset is where that chunk's data begins in the body, which
	// has no prefixes.
	recordSize := ChunkLead + size
	chunkNumber, withinRecord := afterHeader/recordSize, afterHeader%recordSize
	offset := uint64(chunkNumber * size)
	if len(f.chunk) == 0 || f.chunkAt != offset {
		if err := f.readChunk(offset); err != nil {
			f.chunk = f.chunk[:0]
			return nil, err
		}
	}
	return f.chunk[withinRecord:], nil
}

// readChunk fills f.chunk with the chunk whose data begins at an offset of the body. It leaves room
// for the prefix, copies the data from one or more segments, and then has sealChunk fill in
// the prefix.
func (f *virtualFile) readChunk(offset uint64) error {
	f.chunk = append(f.chunk[:0], make([]byte, ChunkLead)...)
	f.chunkAt = offset
	// Copy the chunk's range of the body. ChunkAt returns its length, which is shorter for the last
	// chunk. Whenever the next byte is not in f.data, read the segment that has it.
	for at, end := offset, offset+uint64(f.header.ChunkAt(offset)); at < end; {
		if at < f.dataAt || at >= f.dataAt+uint64(len(f.data)) {
			if err := f.readSegment(at); err != nil {
				return err
			}
		}
		rest := f.data[at-f.dataAt:]
		rest = rest[:min(uint64(len(rest)), end-at)]
		f.chunk = append(f.chunk, rest...)
		at = at + uint64(len(rest))
	}
	sealChunk(f.chunk, offset)
	return nil
}

// readSegment reads the segment that contains an offset of the body.
func (f *virtualFile) readSegment(offset uint64) error {
	// i is the first segment that begins after offset, so the one before it contains offset.
	i := sort.Search(len(f.segments), func(i int) bool { return f.segments[i].offset > offset })
	seg := f.segments[i-1]
	end := f.header.BodyLength
	if i < len(f.segments) {
		end = f.segments[i].offset
	}
	data, _, err := f.source.AppendPiece(f.data[:0], seg.cursor)
	// The segment must have the same length as when the Source was scanned.
	if err == nil && uint64(len(data)) != end-seg.offset {
		err = corrupt("body", seg.offset, ErrLength)
	}
	if err != nil {
		f.data = nil
		return err
	}
	f.data, f.dataAt = data, seg.offset
	return nil
}

// Close implements io.Closer. Snapshot calls it once.
func (f *virtualFile) Close() error {
	f.release()
	return nil
}
