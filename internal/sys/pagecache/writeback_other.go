//go:build !linux

package pagecache

import "os"

// start leaves all to the next sync.
func start(*os.File, int64, int64) {}

// Evict leaves the page cache to the system.
func Evict(*os.File, int64, int64) {}
