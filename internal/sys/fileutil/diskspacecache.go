package fileutil

import (
	"sync"
	"time"
)

// An answer may be reused for cacheTime if it is at least plentyBytes above the reserve. No disk
// can write that much in that time.
const (
	plentyBytes = 1 << 30
	cacheTime   = 10 * time.Millisecond
)

// CachedFreeSpace wraps ask for a caller that checks before every commit. While a directory has far
// more than reserve bytes free, the answer is reused for a moment. Nearer to the reserve, and after
// an error, every call asks.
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
