//go:build !linux

package pagecache

import "errors"

// HasUnsynced fails, because only Linux tells whether a file's content is on the disk.
func HasUnsynced(string) (bool, error) { return false, errors.ErrUnsupported }
