package mvcc

import (
	"bytes"

	"flotilla/snapshotstream"
)

// segmentBytes is how much of a file a source reads for one segment.
const segmentBytes = 1 << 20

// flushed is a frozen state that lies wholly in the machine's file. A snapshot of it can refer to
// the file, and need not copy the state.
type flushed struct{ *frozen }

// Source returns a reader of the state, with which such a snapshot is sent to a peer later. It
// stays valid after Close.
func (f flushed) Source() snapshotstream.Source {
	d := f.draft
	return &source{machine: f.machine, view: view{head: d.head, data: d.data.Map, sweep: d.sweep}}
}

// source is an earlier version of a machine's file. Commits only append, so it stays readable until
// a rewrite or a restore replaces that file. It keeps neither a descriptor nor a replaced file on
// the disk, except while it is held.
type source struct {
	machine *Machine
	view    view
}

// Size implements snapshotstream.Source.
func (s *source) Size() int64 { return s.view.size() }

// Lapsed implements snapshotstream.Source: it reports whether the file has been replaced. A machine
// that has failed has no file.
func (s *source) Lapsed() bool {
	return s.machine.view.Load().data.Stored.File != s.view.data.Stored.File
}

// Hold implements snapshotstream.Source.
func (s *source) Hold() (release func(), err error) {
	m, file := s.machine, s.view.data.Stored.File
	m.mu.Lock()
	if s.Lapsed() {
		m.mu.Unlock()
		return nil, snapshotstream.ErrNotHeld
	}
	err = file.Hold()
	m.mu.Unlock()
	if err != nil {
		return nil, m.handleFileError(file, err)
	}
	return func() {
		file.Release()
		m.closeIdle()
	}, nil
}

// AppendPiece implements snapshotstream.Source. If the file is damaged, the machine stops as after
// any other read.
func (s *source) AppendPiece(dst, from []byte) (segment, next []byte, err error) {
	defer s.machine.store.options.Guard.Recover(s.machine.group, "reading a snapshot", &err)
	d, to := &draft{head: s.view.head, sweep: s.view.sweep}, bytes.NewBuffer(dst)
	d.data.Map = s.view.data
	next, err = d.writeSegment(to, from, segmentBytes)
	if d.data.Err != nil {
		err = s.machine.handleFileError(d.data.Stored.File, d.data.Err)
	}
	return to.Bytes(), next, err
}
