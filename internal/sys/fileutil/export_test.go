package fileutil

// For diskspacecache_test.go, which is outside the package because it needs testenv, and that
// imports this one.
const (
	PlentyBytes = plentyBytes
	CacheTime   = cacheTime
)
