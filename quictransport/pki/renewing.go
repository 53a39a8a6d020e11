package pki

import (
	"context"
	"errors"
	"os"
	"slices"
	"time"

	"flotilla/internal/util/pemfile"
	"flotilla/internal/util/syncutil"
)

// This file reads certificates and keys while another program renews them.
//
// Few programs replace a file atomically. Most empty it and then write it, and none can replace a
// certificate and its key in one step. A reader in between finds an empty file, or a key that does
// not belong to the certificate. A command that starts just then has no older certificate to use.

const (
	// renewalTime is how long a renewal may take from its first change of a file to its last.
	renewalTime = 2 * time.Second
	// rereadPause is the time between two readings.
	rereadPause = 20 * time.Millisecond
)

// readRenewed returns the result of read, which reads the files at paths. While these seem to be in
// the middle of a renewal, it calls read again, for at most renewalTime.
func readRenewed[T any](read func() (T, error), paths ...string) (T, error) {
	began := time.Now()
	for {
		result, err := read()
		isHalfWritten := errors.Is(err, pemfile.ErrEmpty) || errors.Is(err, &Error{Fault: FaultKeyMismatch})
		if !isHalfWritten || time.Since(began) >= renewalTime {
			return result, err
		}
		// The pause comes first, because a file is empty a moment before its time says so.
		_ = syncutil.Sleep(context.Background(), rereadPause) // The loaders take no context.
		if !slices.ContainsFunc(paths, hasJustChanged) {
			return result, err
		}
	}
}

func hasJustChanged(path string) bool {
	info, err := os.Stat(path)
	return err == nil && time.Since(info.ModTime()).Abs() < renewalTime
}
