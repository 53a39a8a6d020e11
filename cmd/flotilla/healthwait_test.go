package main

import (
	"context"
	"testing"
	"time"

	"flotilla/internal/testenv"
)

func TestTheHookBeforeAStopWaitsForAWholeCluster(t *testing.T) {
	for name, c := range map[string]struct {
		wholeAfter, took time.Duration
		ready, healthy   bool
	}{
		"whole soon":        {5 * time.Second, 5*time.Second + stopLinger, true, true},
		"never whole":       {time.Hour, time.Minute, true, false},
		"this node is sick": {time.Hour, 0, false, false},
	} {
		testenv.Bubble(t, func(t *testing.T) {
			began, q := time.Now(), healthQuestion{whole: true, beforeStop: true, wait: time.Minute}
			h, err := q.await(t.Context(), func(_ context.Context, q healthQuestion) (nodeHealth, error) {
				return nodeHealth{Healthy: c.ready && (!q.whole || time.Since(began) >= c.wholeAfter)}, nil
			})
			if err != nil || h.Healthy != c.healthy || time.Since(began) != c.took {
				t.Errorf("%s: %+v, %v after %v", name, h, err, time.Since(began))
			}
		})
	}
}
