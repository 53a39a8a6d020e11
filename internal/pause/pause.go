// Package pause sleeps until a time has passed or a context has ended, whichever comes first.
package pause

import (
	"context"
	"time"
)

// For waits for d and returns nil. If ctx ends first, it returns the cause.
func For(ctx context.Context, d time.Duration) error {
	timer := time.NewTimer(d)
	defer timer.Stop()
	select {
	case <-timer.C:
		return nil
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}
