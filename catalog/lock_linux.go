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

// holderOf returns the process that holds the lock on path, 0 when it cannot be determined. The
// kernel is asked rather than a file with a number in it, which would outlive its writer. See
// proc_locks(5).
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

// holderIn finds file in a table of locks. The inode alone does not identify it, since fresh
// volumes give out the same numbers. Some file systems, such as btrfs, show another device there
// than stat does. So a holder also counts if it has the file open.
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
