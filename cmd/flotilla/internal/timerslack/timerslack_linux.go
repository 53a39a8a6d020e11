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
	// usual is Linux's default. Any other value is the operator's choice.
	usual = 50 * time.Microsecond
	// wide is half of the timer granularity that QUIC's pacing allows for.
	wide = 500 * time.Microsecond
)

// Widen raises the timer slack of all threads, if it can. A program built with cgo needs
// CAP_SYS_NICE for that.
//
// With one processor it does nothing. There, all goroutines wait until the runtime notices that a
// system call blocks, and more slack would prolong that wait.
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
