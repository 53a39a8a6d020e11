package logstore

import (
	"errors"
	"os"
	"syscall"
)

// syncData is like f.Sync, but does not wait for the modification time to be written.
func syncData(f *os.File) error {
	for {
		if err := syscall.Fdatasync(int(f.Fd())); !errors.Is(err, syscall.EINTR) {
			return os.NewSyscallError("fdatasync", err)
		}
	}
}
