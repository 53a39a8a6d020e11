package testbed

import "syscall"

// EndWithParent keeps a test that panics or times out from leaving servers behind. The child has
// its own process group, so a terminal's Ctrl-C reaches only the parent, which can then stop the
// nodes in order.
func EndWithParent() *syscall.SysProcAttr {
	return &syscall.SysProcAttr{Setpgid: true, Pdeathsig: syscall.SIGKILL}
}
