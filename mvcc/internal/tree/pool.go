package tree

import (
	"os"
	"sync"
	"sync/atomic"
)

// Pool has the settings and limits that the tree files of one process share. It limits how many
// files are open, and how much memory their caches take. Each file has a cache of its own for the
// nodes of its tree, which are leaves and branches.
type Pool struct {
	// MaxOpen is a soft limit on the number of open files. While more are open, a file is closed as
	// soon as its last user releases it (File.Release).
	MaxOpen int
	// MaxCached limits the bytes in the caches of all files together.
	MaxCached int64
	// Hot reports whether a leaf that Version.Merge has just built is worth caching, because the
	// next writes are likely to read it. It is given the first key of the leaf. If Hot is nil,
	// Merge caches nothing.
	Hot func(key []byte) bool
	// Sync makes a file durable. It is (*os.File).Sync, except in tests.
	Sync func(*os.File) error
	// ReadBack makes Version.SyncAndVerify read newly written nodes back from the disk, and verify
	// their checksums.
	ReadBack bool

	// LargeFile and Scattered say when Merge may split a leaf into small ones, so that later merges
	// copy fewer unchanged entries. The tree must take more than LargeFile bytes, not counting the
	// garbage in its file. And Scattered, given the first key of the leaf, must report that the
	// writes to such keys are spread widely. If Scattered is nil, no small leaves are made.
	LargeFile int64
	Scattered func(key []byte) bool

	open   atomic.Int64 // the number of open files
	cached atomic.Int64 // the bytes in all caches

	// These sets remember recent lookups that have missed the cache. A repeated miss is a sign that
	// a leaf is worth caching (Version.admits). misses is used while the cache has space, and the
	// smaller missesWhenFull once it is full.
	misses, missesWhenFull recentMisses

	mu     sync.Mutex // held while any cache changes, and taken before that cache's lock
	caches []*cache   // the files' caches that are not empty
}

// OpenFiles returns the number of descriptors in use.
func (p *Pool) OpenFiles() int { return int(p.open.Load()) }

// CachedBytes returns the memory of the cached nodes.
func (p *Pool) CachedBytes() int64 { return p.cached.Load() }
