package snapshotstream

import (
	"fmt"
	"path/filepath"
	"strconv"

	"flotilla/raft/wire"
)

// Staged is an imported snapshot whose group has no id yet. Until Adopt, it is a temporary file
// that the next start removes. It buffers one chunk and is not safe for concurrent use.
type Staged struct{ draft }

// Stage begins a snapshot of state, whose Group is not known yet, with a body of length bytes.
// Errors: ErrHeader; *fileutil.LowSpaceError; the file system's.
func (s *Store) Stage(state State, length uint64) (*Staged, error) {
	st := &Staged{draft{
		s:           s,
		header:      Header{State: state, ChunkSize: s.cfg.ChunkSize, BodyLength: length},
		lengthKnown: true,
	}}
	st.header.Group = 0
	err := st.header.Validate()
	if err == nil {
		// checkSpace lets small snapshots use part of the disk's reserve, because they allow a log
		// to be removed. An import frees no space. Passing MaxBody as its length makes it leave the
		// whole reserve.
		err = s.checkSpace(st.header.FileSize(), MaxBody)
	}
	if err == nil {
		st.path = filepath.Join(s.paths.received(), strconv.FormatUint(s.importCount.Add(1), 10)+importSuffix)
		err = st.create()
	}
	if err != nil {
		return nil, fmt.Errorf("import snapshot at %d: %w", state.Index, err)
	}
	return st, nil
}

// Seal ends the body and makes it durable.
func (st *Staged) Seal() error {
	if err := st.writeTrailer(); err != nil {
		return err
	}
	return st.file.Sync()
}

// Adopt durably publishes the sealed snapshot as that of group id. Errors: ErrHeld, ErrOvertaken,
// file system errors.
func (st *Staged) Adopt(id wire.GroupID) (wire.Snapshot, error) {
	h := &st.header
	h.Group = id // the header still fits before the body: a group id has a fixed size
	err := h.Validate()
	if err == nil {
		err = st.publish(func() error { return st.s.makeGroupDir(id) })
	}
	if err != nil {
		return wire.Snapshot{}, markNoSpace(fmt.Errorf("import snapshot of group %d at %d: %w", h.Group, h.Index, err))
	}
	return h.Snapshot(), nil
}

// Discard removes the temporary file. After Adopt it does nothing.
func (st *Staged) Discard() error {
	if st.ended {
		return nil
	}
	st.end()
	return removeIfExists(st.s.files, st.path)
}
