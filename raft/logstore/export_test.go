package logstore

import (
	"os"
	"path/filepath"
	"sync/atomic"
	"syscall"
	"testing"

	bolt "go.etcd.io/bbolt"

	"flotilla/raft/logstore/boltfile"
)

// DirectBytes is the size from which a commit goes straight to bbolt, if segments are small.
const DirectBytes = minDirectBytes

// Quiesce waits for the work in the background.
func (s *Store) Quiesce() { s.housekeeper.work.Wait() }

// Flush waits for the work in the background, and moves the backlog to bbolt.
func (s *Store) Flush(t testing.TB) {
	t.Helper()
	s.Quiesce()
	must(t, s.TryFlush())
}

// TryFlush moves the backlog to bbolt.
func (s *Store) TryFlush() error { return s.writer.active.source.active.flush(txExtras{}) }

// JournalPath is the journal that commits go to.
func (s *Store) JournalPath() string { return journalPath(s.ActivePath()) }

// ActivePath is the file that commits go to.
func (s *Store) ActivePath() string {
	if s.writer.active == nil {
		return ""
	}
	return s.writer.active.path
}

// ActiveDB is the bbolt file that commits go to.
func ActiveDB(s *Store) *bolt.DB { return s.writer.active.source.active.db }

// RewriteMarker gives the file at path a marker of another version.
func RewriteMarker(t *testing.T, path string, version uint64) {
	t.Helper()
	db, err := bolt.Open(path, 0o600, nil)
	must(t, err)
	defer db.Close()
	err = db.Update(func(tx *bolt.Tx) error {
		num, _ := segmentNumber(filepath.Base(path))
		return tx.Bucket(bucketState).Put(markerKey, encodeMarker(&marker{version: version, segment: num, base: 1}))
	})
	must(t, err)
}

// BlobsRoot is where in the file at path the root page of the blobs begins, and where its newest
// meta page.
func BlobsRoot(t *testing.T, path string) (root, meta int64) {
	t.Helper()
	p, err := openSealed(osFiles{}, path)
	must(t, err)
	defer p.Close()
	pg, ok, err := p.Bucket(bucketBlobs)
	if err != nil || !ok {
		t.Fatalf("journal of %s: %v", path, err)
	}
	return pg.Start(), int64(p.LastTx()%2) * boltfile.PageSize
}

// SwapMetaFile has the meta pages of the active file checked through f, until restore is called.
func (s *Store) SwapMetaFile(f *os.File) (restore func()) {
	a := s.writer.active.source.active
	was := a.boltFile
	a.boltFile = f
	return func() { a.boltFile = was }
}

// linklessFiles makes no hard link while refuses is set.
type linklessFiles struct {
	osFiles
	refuses *atomic.Bool
}

func (f linklessFiles) link(from, to string) error {
	if f.refuses.Load() {
		return &os.LinkError{Op: "link", Old: from, New: to, Err: syscall.ENOSPC}
	}
	return f.osFiles.link(from, to)
}

// RefuseLinksWhile makes hard links fail, as on a full disk, for as long as refuses is set.
func (o *Options) RefuseLinksWhile(refuses *atomic.Bool) { o.files = linklessFiles{refuses: refuses} }
