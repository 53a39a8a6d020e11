package syncutil

import (
	"testing"
	"testing/synctest"
	"time"
)

func TestGather(t *testing.T) {
	for name, tc := range map[string]struct {
		answered, growsTo int
		perPoll           time.Duration
		polls             int
	}{
		"a lone caller":          {1, 9, 0, 1},
		"all are back":           {3, 3, 0, 4},
		"some stay away":         {9, 3, nextCallerTimeout / 2, 6},
		"the queue grows on":     {2, 1e6, maxWait / 4, 6},
		"the clock stands still": {9, 3, 0, maxYields + 1},
	} {
		synctest.Test(t, func(t *testing.T) {
			var c Coalescer
			c.Expect(tc.answered)
			c.Gather(func() int { return 0 }) // an empty queue keeps the callers expected
			polls := 0
			for range 2 { // the second finds nobody expected
				c.Gather(func() int {
					polls++
					time.Sleep(tc.perPoll)
					return min(polls, tc.growsTo)
				})
			}
			if polls != tc.polls {
				t.Errorf("%s: looked %d times, want %d", name, polls, tc.polls)
			}
		})
	}
}
