package saved

import (
	"testing"
	"testing/synctest"
	"time"

	"flotilla/internal/util/syncutil"
)

func TestListingIsAwaitedWhileItProgresses(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		for _, c := range []struct {
			name     string
			listed   func(request uint64) uint64
			requests uint64
		}{
			{"ends after a quarter of an hour", func(n uint64) uint64 { return n % 60 }, 60},
			{"stalls", func(n uint64) uint64 { return min(n, 59) }, 59 + 4},
		} {
			var requests, shown uint64
			ctx := WithProgress(t.Context(), func(objects uint64) { shown += objects })
			err := WhileListing(ctx, time.Minute, func() (uint64, error) {
				requests++
				return c.listed(requests), syncutil.Sleep(ctx, 15*time.Second)
			})
			if err != nil || requests != c.requests || shown != 59 {
				t.Errorf("a listing that %s takes %d requests and shows %d objects: %v", c.name, requests, shown, err)
			}
		}
	})
}
