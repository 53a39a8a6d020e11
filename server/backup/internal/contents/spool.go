package contents

import (
	"context"
	"io"
	"os"
	"sync"

	"flotilla/server/backup/bucket"
	"flotilla/server/backup/internal/records"
)

// spool caches whole packs in a temporary file while many keyspaces are restored.
//
// Without the cache, a restore would make one request per pack and keyspace. With it, the first
// keyspace that needs a pack downloads all of it, and the others read their sections from the file.
//
// The spool only saves requests: whatever it does not contain is fetched from the bucket. So its
// errors are not reported. A nil spool caches nothing. A spool is safe for concurrent use.
type spool struct {
	file *os.File
	// tails holds the ends of the packs, which need no second download.
	tails *packTails
	mu    sync.Mutex
	size  int64
	limit int64
	// packs holds the packs by their keys in the bucket. A nil entry marks a pack that must not be
	// cached (forget).
	packs map[string]*spooled
}

// spooled is a pack's position in the file. tried says that its download ended, and whole that it
// succeeded.
type spooled struct {
	offset int64
	// turn is the lock of the two fields below, and is held during the download. It is a channel so
	// that a caller can give up while another waits for the bucket.
	turn         chan struct{}
	tried, whole bool
}

// BeginSpool makes r cache up to limit bytes of whole packs in a temporary file in dir. The caller
// must call end afterwards.
func (r *Reader) BeginSpool(dir string, limit int64) (end func()) {
	file, err := os.CreateTemp(dir, "flotilla-packs-")
	if err != nil {
		return func() {}
	}
	_ = os.Remove(file.Name()) // Unlink the file now, so that a killed process leaves nothing.

	r.spool = &spool{file: file, tails: r.tails, limit: limit, packs: map[string]*spooled{}}
	return func() {
		r.spool = nil
		_ = file.Close() // The content is not needed again.
	}
}

// section returns the stored bytes of a section of the pack o. The first call for a pack downloads
// all of it. section returns nil if the spool cannot supply the bytes, and the caller then reads
// them from the bucket.
func (s *spool) section(ctx context.Context, b bucket.Bucket, o bucket.Object, section *records.LocatedSection) []byte {
	p := s.reserve(o)
	if p == nil || !s.download(ctx, b, o, p) {
		return nil
	}

	stored := make([]byte, section.Length)
	if _, err := s.file.ReadAt(stored, p.offset+section.Offset); err != nil {
		return nil
	}
	return stored
}

// download fetches the pack o unless that was tried, and reports whether the file contains it.
func (s *spool) download(ctx context.Context, b bucket.Bucket, o bucket.Object, p *spooled) bool {
	select {
	case p.turn <- struct{}{}:
		defer func() { <-p.turn }()
	case <-ctx.Done():
		return false
	}
	if !p.tried {
		p.whole = s.tails.copyTo(ctx, io.NewOffsetWriter(s.file, p.offset), b, o) == nil
		// If this caller was canceled, the pack itself may be fine, and the next one tries again.
		p.tried = p.whole || ctx.Err() == nil
	}
	return p.whole
}

// reserve returns the position of a pack in the file. For a new pack it allocates one, if the pack
// fits within the limit. It returns nil for a pack that is not to be cached, as when s.tails holds
// all of it.
func (s *spool) reserve(o bucket.Object) *spooled {
	if s == nil || s.tails.get(o).Size() == o.Size {
		return nil
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if _, known := s.packs[o.Key]; !known && s.size+o.Size <= s.limit {
		s.packs[o.Key] = &spooled{offset: s.size, turn: make(chan struct{}, 1)}
		s.size += o.Size
	}
	return s.packs[o.Key]
}

// forget stops the use of a pack's cached copy, which may be wrong. The pack is read from the
// bucket from then on.
func (s *spool) forget(key string) {
	if s != nil {
		s.mu.Lock()
		defer s.mu.Unlock()
		s.packs[key] = nil
	}
}
