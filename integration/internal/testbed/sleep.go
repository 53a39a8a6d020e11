package testbed

import (
	"context"
	"time"

	"flotilla/internal/util/syncutil"
)

// Sleep waits for d, and reports whether ctx is still live.
func Sleep(ctx context.Context, d time.Duration) bool {
	return syncutil.Sleep(ctx, d) == nil && ctx.Err() == nil
}
