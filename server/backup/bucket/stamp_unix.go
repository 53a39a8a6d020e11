//go:build unix

package bucket

import (
	"fmt"
	"os"

	"golang.org/x/sys/unix"
)

// fileStamp returns the stamp of a file (see storage.Stamps). It has the inode's number and the
// time of its last change, which no copy keeps. It leaves out the device and the path, because they
// differ between the machines that mount one file system.
func fileStamp(f *os.File) string {
	var stat unix.Stat_t
	if unix.Fstat(int(f.Fd()), &stat) != nil {
		return ""
	}
	return fmt.Sprint(stat.Ino, stat.Ctim.Nano())
}
