// Package testenv has helpers that keep `go test ./...` quick and reliable:
//   - FastDir puts test data in memory.
//   - Overlap runs more tests in parallel, for tests that mostly wait.
//   - SaveCPU makes clusters on simulated time cheaper.
//   - Quick and Rounds shorten long randomized tests.
//   - PortBlock gives a test ports of its own.
//   - Require declares that a test needs something besides Go.
package testenv

import (
	"context"
	"flag"
	"os"
	"runtime"
	"runtime/debug"
	"slices"
	"strconv"
	"testing"
	"time"

	"flotilla/internal/sys/fileutil"
)

const (
	memoryDir = "/dev/shm"
	// minFree is the free space that memoryDir must have. It rules out the small /dev/shm of a
	// container.
	minFree = 2 << 30
)

// Must ends the test if err is not nil. A package that calls it often gives it a short name: var
// must = testenv.Must.
func Must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// NoError is like Must, but lets the test go on. So any goroutine may call it.
func NoError(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Error(err)
	}
}

// Context returns a context that ends after the timeout, or with the test.
func Context(t testing.TB, timeout time.Duration) context.Context {
	ctx, cancel := context.WithTimeout(t.Context(), timeout)
	t.Cleanup(cancel)
	return ctx
}

// FastDir returns a directory for temporary data. If TMPDIR is not set and there is room, the
// directory is in memory, where a sync takes no time. A killed process leaves the same files there
// as on a disk. The directory may forbid running programs.
func FastDir() string {
	if free, err := fileutil.FreeSpace(memoryDir); os.Getenv("TMPDIR") != "" || err != nil || free < minFree {
		return os.TempDir()
	}
	probe, err := os.MkdirTemp(memoryDir, "flotilla-")
	if err != nil || os.Remove(probe) != nil {
		return os.TempDir()
	}
	return memoryDir
}

// UseFastDir puts all temporary files of the process into FastDir. Call it from TestMain.
func UseFastDir() {
	if err := os.Setenv("TMPDIR", FastDir()); err != nil {
		panic(err)
	}
}

// Overlap raises the default of -parallel to n, for tests that mostly wait. Call it from TestMain.
func Overlap(n int) {
	if err := flag.Set("test.parallel", strconv.Itoa(max(n, runtime.GOMAXPROCS(0)))); err != nil {
		panic(err)
	}
}

// SaveCPU is for packages whose tests run one cluster after another on simulated time. Call it from
// TestMain. It does nothing under the race detector, so that those runs keep the usual settings.
func SaveCPU() {
	if Race() {
		return
	}
	// Every start of a node dials its peers, and the default key exchange costs several times as
	// much as X25519 alone.
	if err := os.Setenv("GODEBUG", "tlsmlkem=0,tlsdemote256ecc=0,"+os.Getenv("GODEBUG")); err != nil {
		panic(err)
	}
	// Simulated nodes mostly take turns, so a second processor spends its time on waking up.
	runtime.GOMAXPROCS(1)
	// The heap is small, and each node that starts makes much garbage.
	debug.SetGCPercent(400)
}

// Race reports whether the program was built with the race detector.
func Race() bool {
	build, ok := debug.ReadBuildInfo()
	return ok && slices.Contains(build.Settings, debug.BuildSetting{Key: "-race", Value: "true"})
}

// Quick reports whether a long randomized test should run at its small size. That is the default.
// The build tag long selects the full size, unless -short is given.
func Quick() bool { return testing.Short() || !long }

// Rounds returns how many rounds a randomized test should run: full, or a fifth of it if Quick
// reports true.
func Rounds(full int) int {
	if Quick() {
		return full / 5
	}
	return full
}

// LiveHeap collects all garbage, and returns the bytes that are left on the heap.
func LiveHeap() int64 {
	var m runtime.MemStats
	EmptyPools()
	runtime.ReadMemStats(&m)
	return int64(m.HeapAlloc)
}
