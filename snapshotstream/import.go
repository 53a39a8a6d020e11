package snapshotstream

import (
	"crypto/sha256"
	"fmt"
	"io"
	"path/filepath"
	"strconv"

	"flotilla/raft/wire"
)

// Staged is an imported snapshot whose group has no id yet. Until Adopt, it is a temporary file that the next start removes. It
// buffers one chunk and is not safe for concurrent use.
type Staged struct {
	s      *Store
	header Header
	path   string
	file   File
	body   *chunker
	synced uint64
	sum    [sha256.Size]byte
	ended  bool
	// unsized says that the length of the body is not known before Seal.
	unsized bool
}

// Stage begins a snapshot of state, whose Group is not known yet, with a body of length bytes. Errors: ErrHeader; *diskspace.LowError; the
// file system's.
func (s *Store) Stage(state State, length uint64) (*Staged, error) {
	st := &Staged{s: s, header: Header{State: state, ChunkSize: s.cfg.ChunkSize, BodyLength: length}}
	st.header.Group = 0
	err := st.header.Validate()
	if err == nil {
		err = s.room(st.header.FileSize())
	}
	if err == nil {
		st.path = filepath.Join(s.at.received(), strconv.FormatUint(s.stages.Add(1), 10)+importSuffix)
		st.file, err = s.files.Create(st.path)
	}
	if err != nil {
		return nil, fmt.Errorf("import snapshot at %d: %w", state.Index, err)
	}
	st.body = newChunker(io.NewOffsetWriter(st.file, st.header.at(0)), st.header.ChunkSize)
	return st, nil
}

// Write appends to the body. After an error all further writes fail.
func (st *Staged) Write(p []byte) (int, error) {
	if st.unsized {
		st.header.BodyLength = min(st.body.length()+uint64(len(p)), MaxBody)
	}
	if st.body.err == nil && st.body.length()+uint64(len(p)) > st.header.BodyLength {
		st.body.err = fmt.Errorf("%w: body length", ErrHeader)
	}
	n, err := st.body.Write(p)
	if err == nil && st.body.length() > st.synced+syncEveryBytes {
		st.synced, err = st.body.length(), st.file.Sync()
		if err == nil && st.unsized {
			err = st.s.room(syncEveryBytes)
		}
		st.body.err = err
	}
	return n, err
}

// Seal ends the body and makes it durable.
func (st *Staged) Seal() error {
	sum, err := st.body.finish()
	switch {
	case err != nil:
		return err
	case st.body.offset != st.header.BodyLength:
		return fmt.Errorf("%w: body length", ErrHeader)
	}
	st.sum = sum
	if _, err := st.file.WriteAt(appendTrailer(nil, st.header.BodyLength, sum), st.header.at(st.header.BodyLength)); err != nil {
		return err
	}
	return st.file.Sync()
}

// Adopt durably publishes the sealed snapshot as that of group id. Errors: ErrHeld, ErrOvertaken, file system errors.
func (st *Staged) Adopt(id wire.GroupID) (wire.Snapshot, error) {
	h := st.header
	h.Group = id
	h.ID = h.idOf(st.sum)
	if err := st.adopt(&h); err != nil {
		return wire.Snapshot{}, markNoSpace(fmt.Errorf("import snapshot of group %d at %d: %w", h.Group, h.Index, err))
	}
	return h.Snapshot(), nil
}

func (st *Staged) adopt(h *Header) error {
	if err := h.Validate(); err != nil {
		return err
	}
	if _, err := st.file.WriteAt(AppendHeader(nil, h), 0); err != nil { // fits the gap: a group id has a fixed size
		return err
	}
	// The bytes must be durable before the file gets its name.
	if err := st.file.Sync(); err != nil {
		return err
	}
	g := st.s.group(h.Group)
	g.mu.Lock()
	defer g.mu.Unlock()
	if err := g.newer(&h.State); err != nil {
		return err
	}
	if err := st.s.makeGroupDir(g.id); err != nil {
		return err
	}
	if err := publish(st.s.files, st.path, st.s.at.file(h, snapSuffix)); err != nil {
		return err
	}
	st.ended = true
	_ = st.file.Close() // synced
	st.s.adopt(g, *h)
	return nil
}

// Discard throws it away. After Adopt it does nothing.
func (st *Staged) Discard() error {
	if st.ended {
		return nil
	}
	st.ended = true
	_ = st.file.Close()
	return absent(st.s.files, st.path)
}
