package tree

import (
	"os"
	"sync"
	"sync/atomic"
)

// Pool is what the files of one node share: bounds on descriptors and on cached nodes.
type Pool struct {
	// Beyond MaxOpen open files, a file is closed as soon as nobody holds it.
	MaxOpen   int
	MaxCached int64 // bytes in the caches of all files
	// Hot picks the leaves that Merge caches, by their first key. It may be nil.
	Hot      func(key []byte) bool
	Sync     func(*os.File) error // (*os.File).Sync, except in tests
	ReadBack bool                 // see Version.SyncAndVerify

	// In a file with more than LargeFile live bytes, Merge may split a leaf into small ones if
	// Scattered is true of its first key.
	LargeFile int64
	Scattered func(key []byte) bool // may be nil

	open   atomic.Int64
	cached atomic.Int64

	misses, missesWhenFull recentMisses // see Version.admits

	mu     sync.Mutex // held while any cache changes, and taken before that cache's lock
	caches []*cache   // those that are not empty
}

// OpenFiles returns the number of descriptors in use.
func (p *Pool) OpenFiles() int { return int(p.open.Load()) }

// CachedBytes returns the memory of the cached nodes.
func (p *Pool) CachedBytes() int64 { return p.cached.Load() }
