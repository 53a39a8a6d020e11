package fileutil

import (
	"io/fs"
	"syscall"
)

// SpaceOf returns the disk space that a file takes. The length of a sparse file, such as those of a
// log, would overstate it.
func SpaceOf(info fs.FileInfo) int64 {
	const blockBytes = 512
	if stat, ok := info.Sys().(*syscall.Stat_t); ok && stat.Blocks > 0 {
		return min(info.Size(), stat.Blocks*blockBytes)
	}
	return info.Size()
}
