//go:build !race

package timerslack

import (
	"runtime"
	"sync"
	"syscall"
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
		Widen()
		if current() != tc.want {
			t.Errorf("%+v: got %v", tc, current())
		}
	}
}

// The thread that matters is the runtime's monitor, which never calls Widen.
func TestWidenReachesOtherThreads(t *testing.T) {
	_, _, errno := syscall.AllThreadsSyscall(unix.SYS_PRCTL, unix.PR_SET_TIMERSLACK, uintptr(usual), 0)
	if errno != 0 {
		t.Fatalf("%v: this test must not link cgo, so it cannot import net, even through testenv", errno)
	}
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	runtime.GOMAXPROCS(2)
	defer runtime.SetDefaultGOMAXPROCS()
	var elsewhere sync.WaitGroup
	elsewhere.Go(Widen)
	elsewhere.Wait()
	if got := current(); got != wide {
		t.Errorf("got %v, want %v", got, wide)
	}
}
