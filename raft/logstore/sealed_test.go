package logstore

import (
	"path/filepath"
	"testing"

	"flotilla/raft/logstore/boltfile"
	"flotilla/raft/wire"
)

// A key that has rotted into an earlier sequence must not hide the sound blob of that sequence.
func TestRottenKeyHidesNoEarlierBlob(t *testing.T) {
	s, err := Open(Options{Dir: t.TempDir()})
	if err != nil {
		t.Fatal(err)
	}
	if err := s.Commit([]wire.LogUpdate{{Group: 1, Create: true, Membership: wire.Membership{Voters: []wire.NodeID{1}}}}); err != nil {
		t.Fatal(err)
	}
	s.Close()
	p, err := openSealed(s.opts.files, filepath.Join(s.opts.Dir, editionName(1)))
	if err != nil {
		t.Fatal(err)
	}
	defer p.Close()
	sound := boltfile.Place{Off: 100, N: 50}
	p.note(sequenceKey(2), sound)
	p.note(sequenceKey(2), boltfile.Place{Off: 200, N: 60})
	if p.blobs[2] != sound {
		t.Errorf("blob 2 is read at %v, want %v", p.blobs[2], sound)
	}
}
