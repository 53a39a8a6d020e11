package pagecache

import (
	"os"

	"golang.org/x/sys/unix"
)

// startWriteback starts writing a range to the disk, without waiting. It must not use the flags
// that wait, because those would consume a write error that the next sync has to report.
func startWriteback(f *os.File, offset, length int64) {
	advise(f, func(fd int) error {
		return unix.SyncFileRange(fd, offset, length, unix.SYNC_FILE_RANGE_WRITE)
	})
}

// Evict takes a range of synced bytes out of the page cache. A length of 0 reaches to the end.
func Evict(f *os.File, offset, length int64) {
	advise(f, func(fd int) error { return unix.Fadvise(fd, offset, length, unix.FADV_DONTNEED) })
}

// Prefetch starts reading a range into the page cache, without waiting for it.
func Prefetch(f *os.File, offset, length int64) {
	advise(f, func(fd int) error { return unix.Fadvise(fd, offset, length, unix.FADV_WILLNEED) })
}

// advise makes a call whose failure costs only speed.
func advise(f *os.File, call func(fd int) error) {
	if raw, err := f.SyscallConn(); err == nil {
		_ = raw.Control(func(fd uintptr) { _ = call(int(fd)) })
	}
}
