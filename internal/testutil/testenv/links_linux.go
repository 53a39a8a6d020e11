package testenv

import (
	"runtime"
	"syscall"
	"testing"
	"unsafe"
)

// WithoutHardLinks makes os.Link fail in the calling goroutine, as it does on exFAT. It puts a
// seccomp filter on the goroutine's thread, which ends together with the test.
func WithoutHardLinks(t testing.TB) {
	t.Helper()
	const (
		setNoNewPrivileges, modeFilter = 38, 2
		returnErrno, returnAllow       = 0x00050000, 0x7fff0000
	)
	filter := []syscall.SockFilter{
		{Code: syscall.BPF_LD | syscall.BPF_W | syscall.BPF_ABS}, // the number of the system call
		{Code: syscall.BPF_JMP | syscall.BPF_JEQ, Jf: 1, K: syscall.SYS_LINKAT},
		{Code: syscall.BPF_RET, K: returnErrno | uint32(syscall.EPERM)},
		{Code: syscall.BPF_RET, K: returnAllow},
	}
	program := &syscall.SockFprog{Len: uint16(len(filter)), Filter: &filter[0]}

	runtime.LockOSThread()
	_, _, errno := syscall.RawSyscall6(syscall.SYS_PRCTL, setNoNewPrivileges, 1, 0, 0, 0, 0)
	if errno == 0 {
		_, _, errno = syscall.RawSyscall(syscall.SYS_PRCTL, syscall.PR_SET_SECCOMP, modeFilter,
			uintptr(unsafe.Pointer(program)))
	}
	Require(t, errno == 0, "seccomp: %v", errno)
}
