package mvcc

import (
	"bytes"

	"flotilla/snapshotstream"
)

// segmentBytes is about how many bytes of the keyspace's file go into one segment. A segment is the
// part of a snapshot's state that one call of AppendPiece returns.
const segmentBytes = 1 << 20

// frozenInFile is a state that was captured for a snapshot (frozen), and that lies wholly in the
// keyspace's file, with no change only in memory. The snapshot can therefore refer to that file,
// and need not copy the state.
type frozenInFile struct{ *frozen }

// Source returns a reader of the captured state, with which the snapshot can be sent to a peer
// later. The reader stays valid after f is closed.
func (f frozenInFile) Source() snapshotstream.Source {
	d := f.draft
	return &snapshotSource{machine: f.machine, view: view{head: d.head, data: d.data.Map, sweep: d.sweep}}
}

// snapshotSource reads a snapshot's state from an earlier commit of the keyspace's file. Commits
// only append, so the earlier one stays readable until the whole file is replaced. That happens in
// a restore, and in a rewrite, which copies the file without its garbage.
//
// A snapshotSource keeps the file open only between Hold and its release. So at other times it does
// not keep a replaced file from freeing its disk space.
type snapshotSource struct {
	machine *Machine
	// view is the state of the snapshot, and view.data.Stored.File is the file that holds it.
	// machine.view, in contrast, is the keyspace's current state.
	view view
}

// Size implements snapshotstream.Source.
func (s *snapshotSource) Size() int64 { return s.view.size() }

// Lapsed implements snapshotstream.Source. It reports whether the snapshot's state is gone, because
// the machine no longer uses the file that holds it. That is also so if the machine has failed,
// since it then has no file.
func (s *snapshotSource) Lapsed() bool {
	return s.machine.view.Load().data.Stored.File != s.view.data.Stored.File
}

// Hold implements snapshotstream.Source. It keeps the file open, and so the state readable, until
// release is called. It returns snapshotstream.ErrNotHeld if the state is gone already.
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
		// The periodic Tick closes only the files of active machines, so close that of an idle
		// machine here.
		m.closeIdle()
	}, nil
}

// AppendPiece implements snapshotstream.Source. It appends one segment of the state to dst. The
// cursor from says where the segment begins, and is nil for the first. next is the cursor of the
// following segment, or nil after the last. If the file is damaged, the machine stops as after any
// other read.
func (s *snapshotSource) AppendPiece(dst, from []byte) (segment, next []byte, err error) {
	defer s.machine.store.options.Guard.Recover(s.machine.group, "reading a snapshot", &err)
	// A draft is a private working copy of a state. It records a failed read of the file in
	// d.data.Err.
	d, to := &draft{head: s.view.head, sweep: s.view.sweep}, bytes.NewBuffer(dst)
	d.data.Map = s.view.data
	next, err = d.writeSegment(to, from, segmentBytes)
	if d.data.Err != nil {
		err = s.machine.handleFileError(d.data.Stored.File, d.data.Err)
	}
	return to.Bytes(), next, err
}
