//go:build crashpoints

package crashpoint

import (
	"os"
	"os/signal"
	"sync/atomic"
	"syscall"
)

// crashAt holds the Point at which a test wants this process to crash or pause. A Point is the name
// of a place in the code that calls Here.
var crashAt = follow()

// follow returns the value for crashAt. It begins as the point that the environment variable named
// by Variable gives. If the one named by FileVariable gives a path, a goroutine replaces the point
// with the content of that file at each SIGUSR1, for as long as the process lives.
func follow() *atomic.Value {
	point := new(atomic.Value)
	point.Store(Point(os.Getenv(Variable)))
	if path := os.Getenv(FileVariable); path != "" {
		changed := make(chan os.Signal, 1)
		signal.Notify(changed, syscall.SIGUSR1)
		go func() {
			for range changed {
				name, _ := os.ReadFile(path) // without the file, no point crashes
				point.Store(Point(name))
			}
		}()
	}
	return point
}

// Here marks the place p in the code. It kills the process if a test has chosen p, through Variable
// or the file of FileVariable. If the test has chosen p with the suffix Stop, Here instead pauses
// the process until it gets SIGCONT.
func Here(p Point) {
	if p == crashAt.Load() {
		_ = syscall.Kill(os.Getpid(), syscall.SIGKILL)
		select {} // nothing runs after it
	}
	// The swap clears the chosen point, so that the process pauses here only once.
	if crashAt.CompareAndSwap(p+Stop, Point("")) {
		continued := make(chan os.Signal, 1)
		signal.Notify(continued, syscall.SIGCONT)
		defer signal.Stop(continued)
		_ = syscall.Kill(os.Getpid(), syscall.SIGSTOP)
		<-continued // this thread may run on for a moment before the signal stops it
	}
}
