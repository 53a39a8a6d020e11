package pagecache

import (
	"os"

	"golang.org/x/sys/unix"
)

// HasUnsynced reports whether some of a file's content is only in memory. It fails before Linux
// 6.5. A file system without a disk, such as tmpfs, always reports false.
func HasUnsynced(path string) (bool, error) {
	f, err := os.Open(path)
	if err != nil {
		return false, err
	}
	defer f.Close()
	var pages unix.Cachestat_t
	if err := unix.Cachestat(uint(f.Fd()), &unix.CachestatRange{}, &pages, 0); err != nil {
		return false, &os.PathError{Op: "cachestat", Path: path, Err: err}
	}
	return pages.Dirty+pages.Writeback > 0, nil
}
