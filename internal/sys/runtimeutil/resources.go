package runtimeutil

import (
	"errors"
	"io/fs"
	"math"
	"os"
	"runtime/debug"
	"strconv"
	"strings"
	"syscall"
)

// assumedMemory is the memory of a machine that does not report it.
const assumedMemory = 4 << 30

// Memory returns the bytes that this process may use, and a few words on where that figure comes
// from. It is the lowest of Go's memory limit, the limits of its cgroups, and three quarters of the
// machine.
func Memory() (bytes int64, origin string) {
	return memory(os.DirFS("/"), physicalMemory(), debug.SetMemoryLimit(-1))
}

// MemoryReader returns a function that reads Memory again, since a pod can be resized while it
// runs. Go's memory limit counts as it is now, so that the caller may go on to set its own. ok is
// false if a limit could not be read, as when the process has no file descriptor left.
func MemoryReader() func() (bytes int64, origin string, ok bool) {
	goLimit := debug.SetMemoryLimit(-1)
	return func() (int64, string, bool) {
		root := &checkedFS{FS: os.DirFS("/")}
		bytes, origin := memory(root, physicalMemory(), goLimit)
		return bytes, origin, !root.failed
	}
}

// checkedFS notes whether a file that exists could not be read.
type checkedFS struct {
	fs.FS
	failed bool
}

// ReadFile implements fs.ReadFileFS.
func (c *checkedFS) ReadFile(name string) ([]byte, error) {
	content, err := fs.ReadFile(c.FS, name)
	c.failed = c.failed || (err != nil && !errors.Is(err, fs.ErrNotExist))
	return content, err
}

func memory(root fs.FS, physical, goLimit int64) (bytes int64, origin string) {
	if physical <= 0 {
		physical = assumedMemory
	}
	bytes = physical / 4 * 3
	origin = "three quarters of the machine"
	lower := func(limit int64, from string) {
		if limit > 0 && limit < bytes {
			bytes, origin = limit, from
		}
	}
	lower(math.MaxInt, "the address space")
	for _, dir := range cgroups(root, "memory") {
		for _, name := range [...]string{"memory.max", "memory.high", "memory.limit_in_bytes"} {
			lower(number(read(root, dir+"/"+name)), "the cgroup's limit")
		}
	}
	lower(goLimit, "GOMEMLIMIT")
	return bytes, origin
}

// OpenFiles returns how many files the process may have open.
func OpenFiles() int {
	limit := syscall.Rlimit{Cur: 1024}
	_ = syscall.Getrlimit(syscall.RLIMIT_NOFILE, &limit) // on failure, the usual limit stands
	return int(min(limit.Cur, math.MaxInt32))
}

// read returns the text of a file, or "" if there is none.
func read(root fs.FS, name string) string {
	text, _ := fs.ReadFile(root, name)
	return string(text)
}

// number returns 0 for anything but a number, such as the "max" of a cgroup without a limit.
func number(text string) int64 {
	n, _ := strconv.ParseInt(strings.TrimSpace(text), 10, 64)
	return n
}
