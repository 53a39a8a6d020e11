package serve

import (
	"context"
	"testing"
	"testing/synctest"
	"time"
)

func TestTheHookBeforeAStopWaitsForAWholeCluster(t *testing.T) {
	for name, c := range map[string]struct {
		wholeAfter, took time.Duration
		works, healthy   bool
	}{
		"whole soon":        {5 * time.Second, 5*time.Second + stopLinger, true, true},
		"never whole":       {time.Hour, time.Minute, true, false},
		"this node is sick": {time.Hour, (maxStopFailures - 1) * healthPollInterval, false, false},
	} {
		synctest.Test(t, func(t *testing.T) {
			began := time.Now()
			q := healthQuery{whole: true, beforeStop: true, wait: time.Minute}
			h, err := q.await(t.Context(), func(_ context.Context, q healthQuery) (nodeHealth, error) {
				switch since := time.Since(began); {
				case !c.works:
					return nodeHealth{Checks: []string{"[-] disk: full"}}, nil
				case since%(3*healthPollInterval) == healthPollInterval:
					return nodeHealth{}, context.DeadlineExceeded
				case q.whole:
					return nodeHealth{Healthy: since >= c.wholeAfter}, nil
				}
				return nodeHealth{Checks: []string{"[-] replicas: this node is behind in group 7"}}, nil
			})
			if err != nil || h.Healthy != c.healthy || time.Since(began) != c.took {
				t.Errorf("%s: %+v, %v after %v", name, h, err, time.Since(began))
			}
		})
	}
}
