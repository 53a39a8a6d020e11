package testbed

import (
	"context"
	"time"

	"flotilla/internal/util/syncutil"
)

// Retry calls try until it succeeds, and sleeps for interval between calls. After timeout it
// returns the last error.
func Retry(ctx context.Context, timeout, interval time.Duration, try func(context.Context) error) error {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	for {
		if err := try(ctx); err == nil || !Sleep(ctx, interval) {
			return err
		}
	}
}

// Sleep waits for d, and reports whether ctx is still live.
func Sleep(ctx context.Context, d time.Duration) bool {
	return syncutil.Sleep(ctx, d) == nil && ctx.Err() == nil
}
