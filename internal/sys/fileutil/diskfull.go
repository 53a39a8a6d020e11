package fileutil

import (
	"errors"
	"syscall"
)

// IsDiskFull reports whether err is for lack of space: a failed CheckSpace, a full file system, or
// a used-up quota. FreeSpace does not see the quotas of users and groups, so these show only when a
// write fails.
func IsDiskFull(err error) bool {
	return errors.As(err, new(*LowSpaceError)) || errors.Is(err, syscall.ENOSPC) || errors.Is(err, syscall.EDQUOT)
}
