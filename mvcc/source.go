package mvcc

import (
	"bytes"

	"flotilla/snapshotstream"
)

// segmentBytes is how much of a file a snapshotSource reads for one segment.
const segmentBytes = 1 << 20

// frozenInFile is a frozen state that lies wholly in the machine's file. A snapshot of it can refer
// to the file, and need not copy the state.
type frozenInFile struct{ *frozen }

// Source returns a reader of the state, with which such a snapshot is sent to a peer later. It
// stays valid after Close.
func (f frozenInFile) Source() snapshotstream.Source {
	d := f.draft
	return &snapshotSource{machine: f.machine, view: view{head: d.head, data: d.data.Map, sweep: d.sweep}}
}

// snapshotSource reads a snapshot's state from an earlier commit of a machine's file, so that the
// snapshot needs no copy of its own. Commits only append, so the earlier one stays readable until a
// rewrite or a restore replaces the file. Except between Hold and its release, a snapshotSource
// keeps no descriptor open, and so keeps no replaced file on the disk.
type snapshotSource struct {
	machine *Machine
	view    view
}

// Size implements snapshotstream.Source.
func (s *snapshotSource) Size() int64 { return s.view.size() }

// Lapsed implements snapshotstream.Source: it reports whether the file has been replaced. A machine
// that has failed has no file.
func (s *snapshotSource) Lapsed() bool {
	return s.machine.view.Load().data.Stored.File != s.view.data.Stored.File
}

// Hold implements snapshotstream.Source.
func (s *snapshotSource) Hold() (release func(), err error) {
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
func (s *snapshotSource) AppendPiece(dst, from []byte) (segment, next []byte, err error) {
	defer s.machine.store.options.Guard.Recover(s.machine.group, "reading a snapshot", &err)
	d, to := &draft{head: s.view.head, sweep: s.view.sweep}, bytes.NewBuffer(dst)
	d.data.Map = s.view.data
	next, err = d.writeSegment(to, from, segmentBytes)
	if d.data.Err != nil {
		err = s.machine.handleFileError(d.data.Stored.File, d.data.Err)
	}
	return to.Bytes(), next, err
}
