//go:build crashpoints

package crashpoint

import (
	"os"
	"syscall"
)

var deadly = Point(os.Getenv(Variable))

// Here kills the process if Variable names p.
func Here(p Point) {
	if p == deadly {
		_ = syscall.Kill(os.Getpid(), syscall.SIGKILL)
		select {} // nothing runs after it
	}
}
