package snapshotstream

import (
	"fmt"
	"path/filepath"
	"strconv"

	"flotilla/raft/wire"
)

// Staged is a snapshot that is being imported as the state of a new group, which has no id yet. The
// caller gets it from Store.Stage, writes the body with Write, and calls Seal. Once the id is
// known, Adopt makes it that group's snapshot.
//
// Until Adopt, it is a temporary file, which Discard or the node's next start removes. It buffers
// one chunk and is not safe for concurrent use.
type Staged struct{ draft }

// Stage creates the temporary file for an import whose body has length bytes. The argument state
// goes into the snapshot's header, and its Group is ignored. Stage returns ErrHeader if the header
// is invalid, a *fileutil.LowSpaceError, or an error of the file system.
func (s *Store) Stage(state State, length uint64) (*Staged, error) {
	st := &Staged{draft{
		s:           s,
		header:      Header{State: state, ChunkSize: s.cfg.ChunkSize, BodyLength: length},
		lengthKnown: true,
	}}
	st.header.Group = 0
	err := st.header.Validate()
	if err == nil {
		// The disk must keep a reserve of free space. checkSpace lowers that reserve for a small
		// snapshot, because a snapshot normally allows a log to be removed. An import frees no
		// space, so pass the largest possible length, MaxBody, to keep the whole reserve.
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

// Adopt durably publishes the sealed snapshot as that of group id. It returns ErrHeld if the store
// has this snapshot already, ErrOvertaken if it has a newer one, or an error of the file system.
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
