package backup

import (
	"context"
	"io"
	"os"
	"sync"

	"flotilla/server/backup/bucket"
)

// A spool may fill 1/spoolShare of the free space in the directory for temporary files.
const spoolShare = 4

// spool caches whole packs in a temporary file while many keyspaces are restored.
//
// A pack is an object in the bucket with the recent data of many keyspaces, one section for each.
// Without the cache, a restore would make one request per pack and keyspace. With it, the first
// keyspace that needs a pack downloads all of it, and the others read their sections from the file.
//
// The spool only saves requests: whatever it lacks is fetched from the bucket. So its errors are
// not reported. A nil spool caches nothing. A spool is safe for concurrent use.
type spool struct {
	file *os.File
	// tails has the ends of the packs, which need no second download.
	tails *packTails
	mu    sync.Mutex
	size  int64
	limit int64
	// packs has the packs by their keys in the bucket. A nil entry marks a pack that must not be
	// cached (forget).
	packs map[string]*spooled
}

// spooled is a pack's position in the file. once guards its download, and whole says that the
// download has succeeded.
type spooled struct {
	offset int64
	once   sync.Once
	whole  bool
}

// beginSpool sets r.spool if several keyspaces are to be read. chains has one element for each,
// which lists the stored data that it is restored from. reserved is the temporary disk space that
// the caller needs for other files, and that does not count as free for the spool. The caller must
// call end afterwards.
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
		tails: r.tails,
		limit: (free - reserved) / spoolShare,
		packs: map[string]*spooled{},
	}
	return func() {
		r.spool = nil
		_ = file.Close() // The content is not needed again.
	}
}

// section returns the stored bytes of a section of the pack o. The first call for a pack downloads
// all of it. section returns nil if the spool cannot supply the bytes, and the caller then reads
// them from the bucket.
func (s *spool) section(ctx context.Context, b bucket.Bucket, o bucket.Object, section *locatedSection) []byte {
	p := s.reserve(o)
	if p == nil {
		return nil
	}

	p.once.Do(func() {
		p.whole = s.tails.copyTo(ctx, io.NewOffsetWriter(s.file, p.offset), b, o) == nil
		// If the download has failed because this caller was canceled, the pack itself may be fine.
		// Replace the entry with a fresh one, whose sync.Once has not run, so that the next caller
		// tries again.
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

// reserve returns the place of a pack in the file. For a new pack it allocates one, if the pack
// fits within the limit. It returns nil for a pack that is not to be cached, as when s.tails has all
// of it.
func (s *spool) reserve(o bucket.Object) *spooled {
	if s == nil || s.tails.get(o).Size() == o.Size {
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

// forget stops the use of a pack's cached copy, which may be wrong. The pack is read from the
// bucket from then on.
func (s *spool) forget(key string) {
	if s != nil {
		s.mu.Lock()
		defer s.mu.Unlock()
		s.packs[key] = nil
	}
}
