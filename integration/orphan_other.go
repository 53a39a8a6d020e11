//go:build !linux

package integration

import "syscall"

// endWithParent needs Linux.
var endWithParent *syscall.SysProcAttr
