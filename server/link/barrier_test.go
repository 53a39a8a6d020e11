package link

import (
	"context"
	"sync"
	"testing"
	"testing/synctest"
	"time"
)

func TestReadsShareOnlyARequestThatBeganAfterThem(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b, asked := newSharedBarrier(), int64(0)
		ask := func(context.Context) (int64, error) {
			asked++
			time.Sleep(time.Second)
			return asked, nil
		}
		var reads sync.WaitGroup
		for _, want := range []int64{1, 2, 2, 2, 3} {
			reads.Go(func() {
				if got, err := b.do(t.Context(), ask); got != want || err != nil {
					t.Errorf("got the answer to question %d (%v), want %d", got, err, want)
				}
			})
			time.Sleep(300 * time.Millisecond)
		}
		reads.Wait()
	})
}
