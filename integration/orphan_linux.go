package integration

import "syscall"

// endWithParent keeps a test that panics or times out from leaving servers behind.
var endWithParent = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
