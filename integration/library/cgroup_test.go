//go:build integration && long

package library_test

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"

	"flotilla/internal/testutil/testenv"
)

// cgroupEnv tells a child process that runs a test again which cgroup it must enter.
const cgroupEnv = "LIBRARY_TEST_CGROUP"

// underMemoryCap runs f in a child process, which the kernel kills if it needs more than limit
// bytes. The child runs the calling test again, in a new cgroup that is removed afterwards.
func underMemoryCap(t *testing.T, limit int, f func()) {
	if dir := os.Getenv(cgroupEnv); dir != "" {
		check(t, writeNumber(dir, "cgroup.procs", os.Getpid()))
		f()
		return
	}

	parent, files, err := findMemoryCgroup()
	testenv.Require(t, err == nil, "cgroups with the memory controller: %v", err)
	dir, err := os.MkdirTemp(parent, "flotilla-test-")
	testenv.Require(t, err == nil, "the right to make a cgroup: %v", err)
	defer func() { check(t, os.Remove(dir)) }()
	check(t, writeNumber(dir, files.limit, limit))
	// Swap would hide what exceeds the cap. A kernel without it may lack the file.
	if err := writeNumber(dir, files.swap, 0); !errors.Is(err, os.ErrNotExist) {
		check(t, err)
	}

	pattern := "^" + strings.ReplaceAll(t.Name(), "/", "$/^") + "$"
	child := exec.Command(os.Args[0], "-test.run="+pattern, "-test.v", "-test.timeout=15m")
	// The child gets Go's default collector. Its files must be on a disk, because those in memory
	// count against the cap, and it cannot remove them if it is killed.
	temp, err := os.MkdirTemp("/var/tmp", "flotilla-capped-")
	check(t, err)
	defer func() { check(t, os.RemoveAll(temp)) }()
	child.Env = append(os.Environ(), cgroupEnv+"="+dir, "GOGC=100", "GOMEMLIMIT=off", "TMPDIR="+temp)
	out, err := child.CombinedOutput()

	// The gate would take the child's own "--- PASS" for a result of this process.
	for line := range strings.Lines(string(out)) {
		t.Log("child:", strings.TrimSpace(line))
	}
	if err != nil {
		t.Errorf("under a cap of %d MiB: %v", limit>>20, err)
	}
}

// cgroupFiles names the files that limit memory and swap, which differ between the two versions.
type cgroupFiles struct{ limit, swap string }

// findMemoryCgroup returns the directory of the nearest cgroup of this process below which a new
// one can limit memory.
func findMemoryCgroup() (dir string, _ cgroupFiles, _ error) {
	const mount = "/sys/fs/cgroup"
	own, err := os.ReadFile("/proc/self/cgroup")
	if err != nil {
		return "", cgroupFiles{}, err
	}
	for line := range strings.Lines(string(own)) {
		if _, path, found := strings.Cut(strings.TrimSpace(line), ":memory:"); found {
			return filepath.Join(mount, "memory", path), cgroupFiles{"memory.limit_in_bytes", "memory.swappiness"}, nil
		}
	}

	// In version 2, a cgroup that has processes passes no controller on, unless it is the root.
	_, path, _ := strings.Cut(strings.TrimSpace(string(own)), "0::")
	for dir := filepath.Join(mount, path); strings.HasPrefix(dir, mount); dir = filepath.Dir(dir) {
		passedOn, err := os.ReadFile(filepath.Join(dir, "cgroup.subtree_control"))
		if err == nil && slices.Contains(strings.Fields(string(passedOn)), "memory") {
			return dir, cgroupFiles{"memory.max", "memory.swap.max"}, nil
		}
	}
	return "", cgroupFiles{}, fmt.Errorf("none is among %q", own)
}

// writeNumber writes n to an existing file of a cgroup.
func writeNumber(dir, name string, n int) error {
	f, err := os.OpenFile(filepath.Join(dir, name), os.O_WRONLY, 0)
	if err != nil {
		return err
	}
	_, err = f.WriteString(strconv.Itoa(n))
	return errors.Join(err, f.Close())
}
