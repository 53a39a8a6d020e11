package snapshotstream

import (
	"errors"
	"fmt"

	"flotilla/internal/util/assert"
)

// Writer creates a snapshot from the bytes that a state machine writes. Until Commit, the snapshot
// is a temporary file (the embedded draft) that the next start removes.
//
// A group has at most one Writer, whose draft is in g.creating. Store.Drop, which discards the
// group's snapshots, clears that field, and the Writer's Commit then fails.
//
// A Writer buffers one chunk and is not safe for concurrent use.
type Writer struct {
	draft
	g *group
}

// Create begins a snapshot of state. Errors: ErrBusy if the group has a Writer already; ErrHeld or
// ErrOvertaken if it has a snapshot at that index or a later one; ErrHeader;
// *fileutil.LowSpaceError; file system errors.
func (s *Store) Create(state State) (*Writer, error) {
	h := Header{State: state, ChunkSize: s.cfg.ChunkSize}
	w := &Writer{
		draft: draft{s: s, header: h, path: s.paths.file(&h, tmpSuffix)},
		g:     s.group(state.Group),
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
	assert.That(!w.ended, "snapshot of group %d goes on after its end", w.header.Group)
	return w.draft.Write(p)
}

// Commit ends the body and publishes the snapshot durably. Errors: ErrOvertaken if a newer one
// arrived meanwhile; ErrTakenOver after Store.Drop; those of Write; file system errors. After an
// error the store does not list the snapshot. If only the sync of the directory failed, the next
// start may still find the complete snapshot.
func (w *Writer) Commit() (Header, error) {
	assert.That(!w.ended, "snapshot of group %d ends twice", w.header.Group)
	err := w.writeTrailer()
	if err == nil {
		err = w.publish(w.current)
	}
	if err != nil {
		return Header{}, errors.Join(
			fmt.Errorf("make snapshot of group %d at %d: %w", w.header.Group, w.header.Index, err),
			w.Abort(),
		)
	}
	return w.header, nil
}

// current returns ErrTakenOver unless w is the group's Writer. The caller holds the group's lock.
func (w *Writer) current() error {
	if w.g.creating != &w.draft {
		return ErrTakenOver
	}
	return nil
}

// Abort throws the snapshot away. After Commit it does nothing.
func (w *Writer) Abort() error {
	w.g.mu.Lock()
	defer w.g.mu.Unlock()
	w.end()
	if w.current() != nil {
		return nil // the file is gone, and another Writer may use the name by now
	}
	w.g.creating = nil
	return removeIfExists(w.s.files, w.path)
}
