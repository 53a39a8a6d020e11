package backup

import (
	"context"
	"io"
	"os"
	"sync"

	"flotilla/server/backup/bucket"
)

// spoolShare limits a spool to 1/spoolShare of the free scratch space.
const spoolShare = 4

// spool caches whole packs in a temporary file while many keyspaces are read. A pack has a section
// of each busy keyspace, so without the cache a restore would make one request per pack and
// keyspace. The spool only saves requests: whatever it lacks is fetched from the bucket. A nil
// spool is empty. It is safe for concurrent use.
type spool struct {
	file  *os.File
	mu    sync.Mutex
	size  int64
	limit int64
	packs map[string]*spooled
}

// spooled is a pack's position in the file. once guards its download, and whole says that the
// download has succeeded.
type spooled struct {
	offset int64
	once   sync.Once
	whole  bool
}

// beginSpool gives the reader a spool if there are several chains to read. It leaves reserved bytes
// of the scratch space free.
func (r *Reader) beginSpool(chains []chain, reserved int64) (end func()) {
	if len(chains) < 2 {
		return func() {}
	}
	free, _ := r.free(r.scratchDir())
	file, err := os.CreateTemp(r.tempDir, "flotilla-packs-")
	if err != nil {
		return func() {}
	}

	_ = os.Remove(file.Name()) // Unlink the file now, so that a killed process leaves nothing.
	r.spool = &spool{
		file:  file,
		limit: (free - reserved) / spoolShare,
		packs: map[string]*spooled{},
	}
	return func() {
		r.spool = nil
		_ = file.Close() // The content is not needed again.
	}
}

// section returns the stored bytes of a section of the pack o, or nil.
func (s *spool) section(ctx context.Context, b bucket.Bucket, o bucket.Object, section *locatedSection) []byte {
	p := s.reserve(o)
	if p == nil {
		return nil
	}

	p.once.Do(func() {
		p.whole = copyObject(ctx, io.NewOffsetWriter(s.file, p.offset), b, o) == nil
		// This reader was canceled, so let the next keyspace try again.
		if !p.whole && ctx.Err() != nil {
			s.mu.Lock()
			defer s.mu.Unlock()
			s.packs[o.Key] = &spooled{offset: p.offset}
		}
	})
	if !p.whole {
		return nil
	}

	stored := make([]byte, section.Length)
	if _, err := s.file.ReadAt(stored, p.offset+section.offset); err != nil {
		return nil
	}
	return stored
}

// reserve returns the position of a pack in the file, or nil if it is not spooled.
func (s *spool) reserve(o bucket.Object) *spooled {
	if s == nil {
		return nil
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if _, known := s.packs[o.Key]; !known && s.size+o.Size <= s.limit {
		s.packs[o.Key] = &spooled{offset: s.size}
		s.size += o.Size
	}
	return s.packs[o.Key]
}

// forget has a pack read from the bucket from now on, because its copy may be wrong.
func (s *spool) forget(key string) {
	if s != nil {
		s.mu.Lock()
		defer s.mu.Unlock()
		s.packs[key] = nil
	}
}
