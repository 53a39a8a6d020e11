package logstore

import (
	"fmt"
	"math"

	"flotilla/internal/sys/pagecache"
)

// refresh compares the files on the disk with the page cache, through which a replay has just read
// them, and rewrites what differs. It returns the paths of such files. bbolt maps the active file,
// so its pages could not be taken out of the cache instead.
//
// A file in which the replay found damage is left alone, because its cached pages are no better
// than the disk's. So is the active journal: the replay has flushed its records to bbolt.
func (f *frozenLog) refresh(found []Corrupted, wait func(bytes int) error) (paths []string, _ error) {
	damaged := map[string]bool{}
	for _, c := range found {
		damaged[c.Err.File] = true
	}

	for i := range f.segments {
		seg := &f.segments[i]
		files := []string{seg.path, journalPath(seg.path)}
		size := int64(math.MaxInt64)
		var exclude func() (release func())
		if a := seg.source.active; a != nil {
			files, size, exclude = files[:1], a.backlog().fileBytes, a.excludeTransactions
		} else if seg.source.file.journal == nil {
			files, size = files[:1], seg.source.file.Bytes()
		}

		for _, path := range files {
			if damaged[path] {
				continue
			}
			rewritten, err := pagecache.RefreshFile(path, size, exclude, wait)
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
