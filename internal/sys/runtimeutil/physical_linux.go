package runtimeutil

import "syscall"

// physicalMemory returns the bytes of the machine's memory, or 0.
func physicalMemory() int64 {
	var info syscall.Sysinfo_t
	if syscall.Sysinfo(&info) != nil {
		return 0
	}
	return int64(info.Totalram) * int64(info.Unit)
}
