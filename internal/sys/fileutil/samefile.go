package fileutil

import "os"

// IsSameFile reports whether two paths are names of one file. A symbolic link at the end of a path
// is a file of its own, because it does not keep its target's data when that is removed.
func IsSameFile(a, b string) bool {
	first, errFirst := os.Lstat(a)
	second, errSecond := os.Lstat(b)
	return errFirst == nil && errSecond == nil && os.SameFile(first, second)
}
