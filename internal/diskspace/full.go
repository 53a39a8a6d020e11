package diskspace

import (
	"errors"
	"syscall"
)

// Full reports whether err is for lack of room: a failed Check, a full file system, or a used-up quota. Free does not see the quotas
// of users and groups, so these show only when a write fails.
func Full(err error) bool {
	return errors.As(err, new(*LowError)) || errors.Is(err, syscall.ENOSPC) || errors.Is(err, syscall.EDQUOT)
}
