package logstore

import (
	"fmt"
	"math"

	"flotilla/internal/sys/pagecache"
)

// refresh is the last step of a scrub, the background check of the log's files. The scrub has first
// replayed the log, and found is the damage that it met. The replay has read the files through the
// page cache, so it would miss damage on the disk below an intact cached page. refresh compares the
// disk with the cache, rewrites the blocks that differ, and returns the paths of the rewritten
// files. Evicting the pages before the replay would not work, because bbolt maps the active file.
// pace is the function that limits the speed of Scrub.
//
// The log consists of segments. Each is a bbolt file, and may have a journal with the records that
// are not in that file yet. The active segment is still being written, and the others are sealed.
//
// A file in which the replay found damage is left alone, because its cached pages are no better
// than the disk's. So is the active journal, because the replay has flushed its records to bbolt.
func (f *frozenLog) refresh(found []Corrupted, pace func(bytes int) error) (paths []string, _ error) {
	damaged := map[string]bool{}
	for _, c := range found {
		damaged[c.Err.File] = true
	}

	for i := range f.segments {
		scope := refreshScopeOf(&f.segments[i])
		for _, path := range scope.files {
			if damaged[path] {
				continue
			}
			rewritten, err := pagecache.RefreshFile(path, scope.size, scope.exclude, pace)
			if rewritten {
				paths = append(paths, path)
			}
			if err != nil {
				return paths, fmt.Errorf("scrub log: %w", err)
			}
		}
	}
	return paths, nil
}

// refreshScope says which parts of a segment refresh compares with the page cache.
type refreshScope struct {
	files []string
	size  int64 // at most this many bytes of each file are compared
	// exclude, if not nil, keeps bbolt's transactions out during a comparison.
	exclude func() (release func())
}

func refreshScopeOf(seg *segment) refreshScope {
	if a := seg.source.active; a != nil {
		return refreshScope{
			files:   []string{seg.path},
			size:    a.backlog().fileBytes,
			exclude: a.excludeTransactions,
		}
	}
	if seg.source.sealed.journal == nil {
		return refreshScope{files: []string{seg.path}, size: seg.source.sealed.Bytes()}
	}
	// A crash has left this sealed segment with its journal. Both files are compared whole.
	return refreshScope{files: []string{seg.path, journalPath(seg.path)}, size: math.MaxInt64}
}
