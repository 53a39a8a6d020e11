package catalog

import (
	"bufio"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"

	"golang.org/x/sys/unix"
)

// holderOf returns the process that holds the lock on path, or 0 if that cannot be determined. It
// reads the kernel's table of locks; see proc_locks(5). A pid file would not do, because it would
// outlive the process that wrote it.
func holderOf(path string) int {
	file, err := os.Stat(path)
	if err != nil {
		return 0
	}
	locks, err := os.Open("/proc/locks")
	if err != nil {
		return 0
	}
	defer locks.Close()
	return holderIn(locks, file)
}

// holderIn finds the holder of file in a table of locks. The table identifies a file by its device
// and inode. The inode alone is not enough, since different volumes give out the same numbers. But
// some file systems, such as btrfs, show another device in the table than stat does. So a lock with
// the right inode also counts if its holder has the file open.
func holderIn(locks io.Reader, file os.FileInfo) int {
	st := file.Sys().(*syscall.Stat_t)
	inode := fmt.Sprint(":", st.Ino)
	device := fmt.Sprintf("%02x:%02x", unix.Major(uint64(st.Dev)), unix.Minor(uint64(st.Dev)))
	for lines := bufio.NewScanner(locks); lines.Scan(); {
		// A line looks like this, with the pid in field 4 and major:minor:inode in field 5:
		//
		//	1: FLOCK ADVISORY WRITE 4711 08:01:1234 0 EOF
		fields := strings.Fields(lines.Text())
		if len(fields) < 6 || fields[1] != "FLOCK" || !strings.HasSuffix(fields[5], inode) {
			continue
		}
		pid, _ := strconv.Atoi(fields[4]) // 0 when it is no number: unknown
		if fields[5] == device+inode || hasOpen(pid, file) {
			return max(pid, 0)
		}
	}
	return 0
}

// hasOpen reports whether process pid can be seen to have file open.
func hasOpen(pid int, file os.FileInfo) bool {
	descriptors, _ := filepath.Glob(fmt.Sprintf("/proc/%d/fd/*", pid))
	return slices.ContainsFunc(descriptors, func(fd string) bool {
		// Compare the names first, because a stat of an unrelated file could hang on that
		// file's disk.
		if name, _ := os.Readlink(fd); filepath.Base(name) != file.Name() {
			return false
		}
		open, err := os.Stat(fd)
		return err == nil && os.SameFile(open, file)
	})
}
