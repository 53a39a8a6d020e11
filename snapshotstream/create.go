package snapshotstream

import (
	"errors"
	"fmt"

	"flotilla/internal/util/assert"
)

// Writer creates a snapshot from the bytes that a state machine writes.
//
// Store.Create returns a Writer. The machine writes its state to it, which becomes the snapshot's
// body. The caller then calls Commit, or Abort. Until Commit, the snapshot is a temporary file, the
// embedded draft. If the process dies, the next start removes that file.
//
// A group has at most one Writer, whose draft is in g.creating. Store.Drop, which discards the
// group's snapshots, clears that field, and the Writer's Commit then fails.
//
// A Writer buffers one chunk and is not safe for concurrent use.
type Writer struct {
	draft
	g *group
}

// Create begins a snapshot. state gives its group, and its position in the group's log.
//
// Besides the errors of the file system, it returns:
//   - ErrBusy if the group has a Writer already.
//   - ErrHeld or ErrOvertaken if the group has a snapshot at that index or a later one.
//   - ErrHeader if a field of state is out of range.
//   - A *fileutil.LowSpaceError if the disk is nearly full.
func (s *Store) Create(state State) (*Writer, error) {
	h := Header{State: state, ChunkSize: s.cfg.ChunkSize}
	w := &Writer{
		s:      s,
		header: h,
		path:   s.paths.file(&h, tmpSuffix),
		g:      s.group(state.Group),
	}
	err := h.Validate()
	if err == nil {
		err = w.begin()
	}
	if err != nil {
		return nil, fmt.Errorf("make snapshot of group %d at %d: %w", state.Group, state.Index, err)
	}
	return w, nil
}

// begin creates the temporary file and registers w as the group's only Writer.
func (w *Writer) begin() error {
	w.g.mu.Lock()
	defer w.g.mu.Unlock()
	if w.g.creating != nil {
		return ErrBusy
	}
	if err := w.g.checkIsNewer(&w.header.State); err != nil {
		return err
	}

	// The size of the body is not known yet. Require space for one chunk; Write checks again as the
	// body grows.
	if err := w.s.checkSpace(int64(w.header.ChunkSize), 0); err != nil {
		return err
	}
	if err := w.s.makeGroupDir(w.g.id); err != nil {
		return err
	}
	if err := removeIfExists(w.s.files, w.path); err != nil {
		return err
	}

	if err := w.create(); err != nil {
		return err
	}
	w.g.creating = &w.draft
	return nil
}

// Write appends to the body. After an error all further writes fail, and the caller must
// call Abort.
func (w *Writer) Write(p []byte) (int, error) {
	assert.That(!w.ended, "snapshot of group %d has data after its end", w.header.Group)
	return w.draft.Write(p)
}

// Commit ends the body, and durably adds the snapshot to the store.
//
// Besides the errors of Write and of the file system, it returns ErrOvertaken if a newer snapshot
// has arrived meanwhile, and ErrTakenOver after Store.Drop. After an error the store does not list
// the snapshot. If only the sync of the directory failed, the next start may still find the
// complete snapshot.
func (w *Writer) Commit() (Header, error) {
	assert.That(!w.ended, "snapshot of group %d ends twice", w.header.Group)
	err := w.writeTrailer()
	if err == nil {
		// publish renames the file. Just before that it calls w.checkRegistered, under the group's
		// lock.
		err = w.publish(w.checkRegistered)
	}
	if err != nil {
		return Header{}, errors.Join(
			fmt.Errorf("make snapshot of group %d at %d: %w", w.header.Group, w.header.Index, err),
			w.Abort(),
		)
	}
	return w.header, nil
}

// checkRegistered returns ErrTakenOver unless w is the group's Writer. The caller holds the group's
// lock.
func (w *Writer) checkRegistered() error {
	if w.g.creating != &w.draft {
		return ErrTakenOver
	}
	return nil
}

// Abort discards the snapshot. After Commit it does nothing.
func (w *Writer) Abort() error {
	w.g.mu.Lock()
	defer w.g.mu.Unlock()
	w.end()
	// If w is no longer the group's Writer, its temporary file is gone. Another Writer may be using
	// the same name by now, so remove nothing.
	if w.checkRegistered() != nil {
		return nil
	}
	w.g.creating = nil
	return removeIfExists(w.s.files, w.path)
}
