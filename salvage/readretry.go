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

// retryRead calls read, and calls it again if the disk fails it with EIO. Unlike a wrong checksum,
// that error says nothing about the stored bytes.
func retryRead(ctx context.Context, read func() error) error {
	for attempt := 1; ; attempt++ {
		err := read()
		if attempt == readAttempts || !errors.Is(err, syscall.EIO) || syncutil.Sleep(ctx, readBackoff) != nil {
			return err
		}
	}
}

// flagUnreadable returns err as it should appear in a note. If err is a failed read of the disk, it
// says that the failure may be temporary, and sets Report.Unreadable.
func (j *job) flagUnreadable(err error) error {
	if !errors.Is(err, syscall.EIO) {
		return err
	}
	j.report.Unreadable = true
	return fmt.Errorf("unreadable, perhaps temporarily: %w", err)
}
