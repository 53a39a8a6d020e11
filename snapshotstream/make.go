package snapshotstream

import (
	"errors"
	"fmt"
	"io"

	"flotilla/internal/assert"
)

// Writer creates a snapshot from the bytes that a state machine writes. Until Commit, the snapshot is a temporary file that the
// next start removes. A Writer buffers one chunk and is not safe for concurrent use.
type Writer struct {
	s      *Store
	g      *group
	header Header
	path   string
	file   File
	body   *chunker
	asked  uint64 // length of the body when space was last asked for
	synced uint64 // length of the body when it was last synced
	life   uint64 // of the group, when this began
	ended  bool
}

// Create begins a snapshot of state. Errors: ErrBusy if the group has a Writer already; ErrHeld or ErrOvertaken if the snapshot
// is not needed; ErrHeader; *diskspace.LowError; file system errors.
func (s *Store) Create(state State) (*Writer, error) {
	h := Header{State: state, ChunkSize: s.cfg.ChunkSize}
	w := &Writer{s: s, g: s.group(state.Group), header: h, path: s.at.file(&h, tmpSuffix)}
	err := h.Validate()
	if err == nil {
		err = w.begin()
	}
	if err != nil {
		return nil, fmt.Errorf("make snapshot of group %d at %d: %w", state.Group, state.Index, err)
	}
	return w, nil
}

func (w *Writer) begin() error {
	w.g.mu.Lock()
	defer w.g.mu.Unlock()
	if w.g.making {
		return ErrBusy
	}
	if err := w.g.newer(&w.header.State); err != nil {
		return err
	}
	if err := w.s.room(int64(w.header.ChunkSize)); err != nil {
		return err
	}
	if err := w.s.makeGroupDir(w.g.id); err != nil {
		return err
	}
	if err := absent(w.s.files, w.path); err != nil {
		return err
	}
	file, err := w.s.files.Create(w.path)
	if err != nil {
		return err
	}
	w.file, w.life, w.g.making = file, w.g.life, true
	w.body = newChunker(io.NewOffsetWriter(file, w.header.at(0)), w.header.ChunkSize)
	return nil
}

// Write appends to the body. After an error all further writes fail, and the caller must call Abort.
func (w *Writer) Write(p []byte) (int, error) {
	assert.That(!w.ended, "snapshot of group %d goes on after its end", w.header.Group)
	if length := w.body.length() + uint64(len(p)); w.body.err == nil {
		switch {
		case length > MaxBody:
			w.body.err = fmt.Errorf("%w: body length", ErrHeader)
		case length > w.asked+spaceEveryBytes:
			w.asked, w.body.err = length, w.s.room(int64(len(p)))
		}
	}
	n, err := w.body.Write(p)
	if err == nil && w.body.length() > w.synced+syncEveryBytes {
		w.synced, err = w.body.length(), w.file.Sync()
		w.body.err = err
	}
	return n, err
}

// Commit ends the body and publishes the snapshot durably. Errors: ErrOvertaken if a newer one arrived meanwhile; ErrTakenOver
// after Drop; those of Write; file system errors. After an error the store does not list the snapshot. If only the sync of the
// directory failed, the next start may find it, complete.
func (w *Writer) Commit() (Header, error) {
	assert.That(!w.ended, "snapshot of group %d ends twice", w.header.Group)
	if err := w.complete(); err != nil {
		return Header{}, errors.Join(fmt.Errorf("make snapshot of group %d at %d: %w", w.header.Group, w.header.Index, err), w.Abort())
	}
	return w.header, nil
}

func (w *Writer) complete() error {
	sum, err := w.body.finish()
	if err != nil {
		return err
	}
	w.header.BodyLength = w.body.offset
	w.header.ID = w.header.idOf(sum)
	if _, err := w.file.WriteAt(appendTrailer(nil, w.header.BodyLength, sum), w.header.at(w.header.BodyLength)); err != nil {
		return err
	}
	if _, err := w.file.WriteAt(AppendHeader(nil, &w.header), 0); err != nil {
		return err
	}
	// The bytes must be durable before the file gets its name.
	if err := w.file.Sync(); err != nil {
		return err
	}
	w.g.mu.Lock()
	defer w.g.mu.Unlock()
	if w.life != w.g.life {
		return ErrTakenOver
	}
	if err := w.g.newer(&w.header.State); err != nil {
		return err
	}
	if err := publish(w.s.files, w.path, w.s.at.file(&w.header, snapSuffix)); err != nil {
		return err
	}
	w.end()
	w.s.adopt(w.g, w.header)
	return nil
}

// Abort throws the snapshot away. After Commit it does nothing.
func (w *Writer) Abort() error {
	w.g.mu.Lock()
	defer w.g.mu.Unlock()
	if w.ended {
		return nil
	}
	w.end()
	if w.life != w.g.life {
		return nil // Drop removed the file, and another Writer may use the name by now
	}
	return absent(w.s.files, w.path)
}

// end closes the file. The error does not matter, because the file is either synced or discarded.
func (w *Writer) end() {
	w.ended = true
	if w.life == w.g.life {
		w.g.making = false
	}
	_ = w.file.Close()
}
