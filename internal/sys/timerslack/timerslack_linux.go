package timerslack

import (
	"os"
	"runtime"
	"strconv"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

const (
	// usual is Linux's default timer slack. If the process has another, the operator has chosen it,
	// and Widen leaves it alone.
	usual = 50 * time.Microsecond
	// wide is the slack that Widen sets. It is half of the imprecision of timers that QUIC allows
	// for when it paces its packets.
	wide = 500 * time.Microsecond
)

// Widen raises the timer slack of all threads, if it can. The slack is how much later than
// requested Linux may end a thread's sleep. With more slack, the Go runtime's monitoring thread
// wakes less often, which saves processor time. A program built with cgo needs CAP_SYS_NICE to
// raise the slack.
//
// Widen does nothing if GOMAXPROCS is 1. A system call that blocks then holds up all goroutines
// until the monitoring thread wakes and notices it, and more slack would prolong that wait.
func Widen() {
	if current() != usual || runtime.GOMAXPROCS(0) == 1 {
		return
	}
	_, _, errno := syscall.AllThreadsSyscall(unix.SYS_PRCTL, unix.PR_SET_TIMERSLACK, uintptr(wide), 0)
	if errno != unix.ENOTSUP {
		return
	}
	// With cgo, AllThreadsSyscall is not supported, so set each thread's slack through /proc.
	threads, _ := os.ReadDir("/proc/self/task")
	for _, thread := range threads {
		_ = os.WriteFile("/proc/"+thread.Name()+"/timerslack_ns", []byte(strconv.Itoa(int(wide))), 0)
	}
}

// current returns the slack of the calling thread, or 0 if that is unknown.
func current() time.Duration {
	slack, _ := unix.PrctlRetInt(unix.PR_GET_TIMERSLACK, 0, 0, 0, 0)
	return time.Duration(slack)
}
