// Package diskspace checks for free space before a write. A commit that hits a full disk half way has an unknown outcome and
// halts its file until the next start. A commit that was refused beforehand can be retried. Another writer may take the space
// after the check, so callers include a reserve.
package diskspace

import (
	"fmt"
	"syscall"
)

// Free is the space left for us on dir's file system, in bytes.
func Free(dir string) (int64, error) {
	var st syscall.Statfs_t
	if err := syscall.Statfs(dir, &st); err != nil {
		return 0, err
	}
	// The types of the fields differ between systems. On FreeBSD the count is negative once root has used its reserve.
	return max(int64(st.Bavail), 0) * int64(st.Bsize), nil
}

// Check returns the free space of dir as reported by ask, which is usually Free. Errors: *LowError if it is less than need bytes,
// or the error of ask.
func Check(ask func(dir string) (int64, error), dir string, need int64) (free int64, err error) {
	free, err = ask(dir)
	switch {
	case err != nil:
		return 0, fmt.Errorf("ask for free space in %s: %w", dir, err)
	case free < need:
		return free, &LowError{Dir: dir, Free: free, Need: need}
	}
	return free, nil
}

// LowError says that there is less room than needed. Nothing was written.
type LowError struct {
	Dir        string
	Free, Need int64 // bytes
}

// Error names both figures and the next step.
func (e *LowError) Error() string {
	return fmt.Sprintf("%d bytes free, %d needed in %s; make room there", e.Free, e.Need, e.Dir)
}
