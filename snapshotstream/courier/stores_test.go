package courier

import (
	"errors"
	"io"
	"testing"

	"flotilla/internal/testutil/testenv"
	"flotilla/raft/wire"
	"flotilla/snapshotstream"
	"flotilla/snapshotstream/snapshottest"
)

func stateAt(g wire.GroupID, i wire.Index) snapshotstream.State {
	return snapshotstream.State{
		Group: g, Index: i, Term: 3, Epoch: 8,
		Membership: wire.Membership{
			Index:    2,
			Voters:   []wire.NodeID{1, 2},
			Learners: []wire.NodeID{9},
			Outgoing: []wire.NodeID{2, 3},
			Demoted:  []wire.NodeID{3},
		},
	}
}

func config(disk *snapshottest.Disk) snapshotstream.Config {
	return snapshotstream.Config{Dir: "/", Files: disk, Free: disk.Free, ReserveBytes: 1 << 10, ChunkSize: chunk}
}

func open(t testing.TB, disk *snapshottest.Disk) *snapshotstream.Store {
	t.Helper()
	s, err := snapshotstream.Open(config(disk))
	must(t, err)
	return s
}

func tryMake(s *snapshotstream.Store, g wire.GroupID, i wire.Index, body []byte) (snapshotstream.Header, error) {
	w, err := s.Create(stateAt(g, i))
	if err != nil {
		return snapshotstream.Header{}, err
	}
	if _, err := w.Write(body); err != nil {
		return snapshotstream.Header{}, errors.Join(err, w.Abort())
	}
	return w.Commit()
}

func mustMake(t testing.TB, s *snapshotstream.Store, g wire.GroupID, i wire.Index, n int) snapshotstream.Header {
	t.Helper()
	h, err := tryMake(s, g, i, bodyOf(i, n))
	must(t, err)
	return h
}

func mustOpen(t testing.TB, s *snapshotstream.Store, h snapshotstream.Header) *snapshotstream.Snapshot {
	t.Helper()
	x, err := s.Open(h.Group, h.Index)
	must(t, err)
	t.Cleanup(func() {
		testenv.NoError(t, x.Close())
	})
	return x
}

// read returns the body of a snapshot, read to its end and so checked whole.
func read(s *snapshotstream.Store, h snapshotstream.Header) ([]byte, error) {
	x, err := s.Open(h.Group, h.Index)
	if err != nil {
		return nil, err
	}
	d, err := x.Body()
	if err != nil {
		return nil, errors.Join(err, x.Close())
	}
	b, err := io.ReadAll(d)
	return b, errors.Join(err, x.Close())
}

// source is a store with one snapshot, as another node has it.
func source(t testing.TB, g wire.GroupID, i wire.Index, n int) *snapshotstream.Snapshot {
	t.Helper()
	s := open(t, snapshottest.NewDisk())
	return mustOpen(t, s, mustMake(t, s, g, i, n))
}
