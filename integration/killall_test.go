//go:build e2e

package integration

import (
	"context"
	"fmt"
	"sync"
	"testing"
	"time"
)

// TestKillAllAtOnce kills every node at the same moment under load, again and again. Every
// acknowledged write is there afterwards, once; no term falls; the epoch rises.
func TestKillAllAtOnce(t *testing.T) {
	c := startCluster(t)
	writes := new(WriteLoad)
	writes.Fill(t.Context(), c.stores(t), *workers, "first", *puts)
	if acked, _, refused := writes.Counts(); acked < *puts*99/100 {
		t.Fatalf("only %d of %d writes acknowledged before any fault, %d refused", acked, *puts, refused)
	}

	for round := range *rounds {
		before := c.termsAndEpoch(t)
		load, stop := context.WithCancel(t.Context())
		stores := c.stores(t)
		var wg sync.WaitGroup
		wg.Go(func() { writes.Fill(load, stores, *workers, fmt.Sprintf("round-%d", round), 0) })
		c.awaitWrites(t, writes, 200)
		c.Kill()
		stop()
		wg.Wait()

		began := time.Now()
		c.startAll(t)
		ready := time.Since(began)
		ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
		err := writes.Verify(ctx, c.stores(t)[0])
		cancel()
		if err != nil {
			t.Fatalf("round %d: %v", round, err)
		}

		after := c.termsAndEpoch(t)
		after.mustFollow(t, before)
		total, unsure, refused := writes.Counts()
		t.Logf("round %d: %d acknowledged writes there, %d unknown, %d refused; ready after %v; epoch %d to %d",
			round, total, unsure, refused, ready.Round(time.Millisecond), before.epoch, after.epoch)
	}
}
