package salvage

import (
	"context"
	"errors"
	"fmt"
	"syscall"
	"time"

	"flotilla/internal/util/syncutil"
)

const (
	readAttempts = 3
	readBackoff  = 100 * time.Millisecond
)

// retryRead calls read again if the disk fails it. Unlike a wrong checksum, that says nothing about
// the stored bytes.
func retryRead(ctx context.Context, read func() error) error {
	for attempt := 1; ; attempt++ {
		err := read()
		if attempt == readAttempts || !errors.Is(err, syscall.EIO) || syncutil.Sleep(ctx, readBackoff) != nil {
			return err
		}
	}
}

// explain returns err for a note. If it is a failed read, the result and the report say so.
func (j *job) explain(err error) error {
	if !errors.Is(err, syscall.EIO) {
		return err
	}
	j.report.Unreadable = true
	return fmt.Errorf("unreadable, perhaps temporarily: %w", err)
}
