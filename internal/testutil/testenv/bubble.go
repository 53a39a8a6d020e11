package testenv

import (
	"runtime"
	"testing"
	"testing/synctest"
)

// Bubble is synctest.Test, made safe for the race detector. The test must not be a parallel one.
//
// In Go 1.26, all timers of a bubble share one race detector context. If two processors fire such
// timers at the same moment, the detector crashes the process (https://go.dev/issue/78156). So
// under the detector a bubble gets one processor. That hides no race, because the detector looks
// for missing synchronization, not for accesses that overlap in time.
func Bubble(t *testing.T, f func(*testing.T)) {
	t.Helper()
	if Race() {
		// Use one processor now, and restore the old number on return.
		defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(1))
	}
	synctest.Test(t, f)
}

// EmptyPools drops what every sync.Pool holds. Package client pools channels, and a channel must
// not pass into or out of a bubble. So call this before and after a bubble that has such a client.
func EmptyPools() {
	runtime.GC()
	runtime.GC() // a sync.Pool keeps its objects through one collection
}
