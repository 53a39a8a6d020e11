//go:build !linux

package pagecache

import "os"

// startWriteback does nothing here, and leaves the writing to the next sync.
func startWriteback(*os.File, int64, int64) {}

// Evict leaves the page cache to the system.
func Evict(*os.File, int64, int64) {}

// Prefetch does nothing here, and leaves the reading to the next read.
func Prefetch(*os.File, int64, int64) {}
