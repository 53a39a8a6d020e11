//go:build !linux

package catalog

import "os"

// holderOf returns 0: this system does not tell which process holds a lock.
func holderOf(string) int { return 0 }

// unlock leaves the lock to the end of the process.
func unlock(*os.File) error { return nil }
