package ship

import (
	"sync"
	"testing"
	"testing/synctest"
	"time"
)

func TestLooksShareOnlyAListingThatBeganAfterThem(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		packs := newSharedPacks()
		var looks sync.WaitGroup
		look := func(want uint64) {
			looks.Go(func() {
				got := packs.current(t.Context(), func() packListing {
					time.Sleep(time.Second)
					return packListing{}
				})
				if got.number != want {
					t.Errorf("a look got listing %d, want %d", got.number, want)
				}
			})
		}
		look(1)
		for range 10 {
			time.Sleep(time.Millisecond)
			look(2)
		}
		looks.Wait()
		look(3)
		looks.Wait()
	})
}
