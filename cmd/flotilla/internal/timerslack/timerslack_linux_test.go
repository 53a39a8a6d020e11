package timerslack

import (
	"runtime"
	"testing"
	"time"

	"golang.org/x/sys/unix"
)

func TestWiden(t *testing.T) {
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	defer runtime.SetDefaultGOMAXPROCS()
	for _, tc := range []struct {
		processors  int
		given, want time.Duration
	}{{2, usual, wide}, {1, usual, usual}, {2, time.Microsecond, time.Microsecond}} {
		runtime.GOMAXPROCS(tc.processors)
		if err := unix.Prctl(unix.PR_SET_TIMERSLACK, uintptr(tc.given), 0, 0, 0); err != nil {
			t.Fatal(err)
		}
		if Widen(); current() != tc.want {
			t.Errorf("%+v: got %v", tc, current())
		}
	}
}
