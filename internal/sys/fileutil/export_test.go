package fileutil

// For diskspacecache_test.go, which is outside the package because it needs testenv, and that
// imports this one.
const (
	PlentyBytes = plentyBytes
	CacheTime   = cacheTime
)

// GiveNewDir is the second half of Mkdir, for inherit_test.go.
func GiveNewDir(path string) error {
	parent, name := openForeignDir(path)
	defer parent.Close()
	return parent.giveNewDir(name)
}
