//go:build !linux

package testbed

import "syscall"

// EndWithParent needs Linux, and sets nothing here.
func EndWithParent() *syscall.SysProcAttr { return nil }
