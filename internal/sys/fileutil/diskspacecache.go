package fileutil

import (
	"sync"
	"time"
)

// CachedFreeSpace reuses a measurement for cacheTime if it has found at least plentyBytes more free
// space than the reserve. That is safe, because no disk can write plentyBytes within cacheTime.
const (
	plentyBytes = 1 << 30
	cacheTime   = 10 * time.Millisecond
)

// CachedFreeSpace adds a cache to the function ask, which measures the free bytes on a directory's
// disk. It is meant for a caller that checks before every commit that reserve bytes are still free.
// While far more than that is free, the last result is reused for a moment. Otherwise every call
// measures anew. Errors are not cached.
func CachedFreeSpace(ask func(dir string) (int64, error), reserve int64) func(dir string) (int64, error) {
	var last struct {
		sync.Mutex
		dir  string
		free int64
		at   time.Time
	}
	return func(dir string) (int64, error) {
		last.Lock()
		defer last.Unlock()
		now := time.Now()
		if dir == last.dir && last.free-reserve >= plentyBytes && now.Sub(last.at) < cacheTime {
			return last.free, nil
		}
		free, err := ask(dir)
		if err == nil {
			last.dir, last.free, last.at = dir, free, now
		}
		return free, err
	}
}
