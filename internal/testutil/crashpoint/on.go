//go:build crashpoints

package crashpoint

import (
	"os"
	"os/signal"
	"sync/atomic"
	"syscall"
)

var crashAt = follow()

// follow returns the point to crash at, which a goroutine keeps up to date for as long as the
// process lives.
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

// Here kills or stops the process if Variable, or the file of FileVariable, names p.
func Here(p Point) {
	if p == crashAt.Load() {
		_ = syscall.Kill(os.Getpid(), syscall.SIGKILL)
		select {} // nothing runs after it
	}
	if crashAt.CompareAndSwap(p+Stop, Point("")) {
		continued := make(chan os.Signal, 1)
		signal.Notify(continued, syscall.SIGCONT)
		defer signal.Stop(continued)
		_ = syscall.Kill(os.Getpid(), syscall.SIGSTOP)
		<-continued // this thread may run on for a moment before the signal stops it
	}
}
