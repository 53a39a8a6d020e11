package logstore

import (
	"path/filepath"
	"testing"

	"flotilla/raft/logstore/boltfile"
	"flotilla/raft/wire"
)

// A key that was corrupted into an earlier sequence must not hide the intact blob of that sequence.
func TestCorruptKeyHidesNoEarlierBlob(t *testing.T) {
	s, err := Open(Options{Dir: t.TempDir()})
	must(t, err)
	must(t, s.Commit([]wire.LogUpdate{{Group: 1, Create: true, Membership: wire.Membership{Voters: []wire.NodeID{1}}}}))
	s.Close()
	p, err := openSealed(s.opts.files, filepath.Join(s.opts.Dir, segmentName(1)))
	must(t, err)
	defer p.Close()
	intactLocation := boltfile.Place{Off: 100, N: 50}
	p.notePlace(sequenceKey(2), intactLocation)
	p.notePlace(sequenceKey(2), boltfile.Place{Off: 200, N: 60})
	if p.blobs[2] != intactLocation {
		t.Errorf("blob 2 is read at %v, want %v", p.blobs[2], intactLocation)
	}
}
