//go:build !linux

package logstore

import "os"

// syncData makes f durable. On macOS, Sync also flushes the drive's cache.
func syncData(f *os.File) error { return f.Sync() }
