package keyspaces

import (
	"context"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"golang.org/x/sync/semaphore"

	"flotilla/mvcc/watch"
)

func TestStreamsShareALinearizableReadThatBeganAfterThem(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p, reads := sharedPosition{reading: semaphore.NewWeighted(1)}, int64(0)
		read := func(context.Context) (watch.Position, error) {
			reads++
			time.Sleep(time.Second)
			return watch.Position{Revision: reads}, nil
		}
		var streams sync.WaitGroup
		for i := range int64(100) {
			streams.Go(func() {
				if got, ok := p.get(t.Context(), read); !ok || got.Revision != min(i+1, 2) {
					t.Errorf("stream %d got the answer of read %d, %t", i, got.Revision, ok)
				}
			})
			synctest.Wait()
		}
		streams.Wait()
	})
}
