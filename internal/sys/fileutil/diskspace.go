package fileutil

import (
	"fmt"
	"syscall"
)

// FreeSpace is the space left for us on dir's file system, in bytes.
func FreeSpace(dir string) (int64, error) {
	var st syscall.Statfs_t
	if err := syscall.Statfs(dir, &st); err != nil {
		return 0, err
	}
	// The types of the fields differ between systems. On FreeBSD the count is negative once root
	// has used its reserve.
	return max(int64(st.Bavail), 0) * int64(st.Bsize), nil
}

// CheckSpace returns the free space of dir as reported by ask, which is usually FreeSpace. Errors:
// *LowSpaceError if it is less than need bytes, or the error of ask.
func CheckSpace(ask func(dir string) (int64, error), dir string, need int64) (free int64, err error) {
	free, err = ask(dir)
	switch {
	case err != nil:
		return 0, fmt.Errorf("ask for free space in %s: %w", dir, err)
	case free < need:
		return free, &LowSpaceError{Dir: dir, Free: free, Need: need}
	}
	return free, nil
}

// LowSpaceError says that there is less space than needed. Nothing was written.
type LowSpaceError struct {
	Dir        string
	Free, Need int64 // bytes
}

// Error names both figures and the next step.
func (e *LowSpaceError) Error() string {
	return fmt.Sprintf("%d bytes free, %d needed in %s; free disk space there", e.Free, e.Need, e.Dir)
}
