package peerrpc_test

import (
	"bytes"
	"context"
	"crypto/rand"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"flotilla/internal/testutil/peerrpctest"
	"flotilla/internal/util/budget"
	"flotilla/raft/wire"
)

// Large replies fill a long path, and form no long queue on a thin one. The bounds leave room,
// because requests of one instant are served in any order.
func TestLargeRepliesOverLongPaths(t *testing.T) {
	const total = 16 << 20
	data := make([]byte, total)
	rand.Read(data)
	for name, c := range map[string]struct {
		rate, callers     int
		took, longestWait time.Duration
	}{
		"one caller":          {12_500_000, 1, 4 * time.Second, 400 * time.Millisecond},
		"many callers":        {12_500_000, 16, 3 * time.Second, 400 * time.Millisecond},
		"many short replies":  {12_500_000, 512, 3 * time.Second, 400 * time.Millisecond},
		"many, thin path":     {1_000_000, 16, 18 * time.Second, 2 * time.Second},
		"one, a mere trickle": {50_000, 1, 350 * time.Second, 0},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				path := &peerrpctest.Path{RoundTrip: 200 * time.Millisecond, Rate: c.rate}
				caller, server := path.Connect()
				want := data[:total/c.callers-1]
				server.Handle("large", func(context.Context, wire.NodeID, []byte) ([]byte, error) {
					return want, nil
				})

				account := budget.New(1 << 30).Account()
				began := time.Now()
				var calling sync.WaitGroup
				for range c.callers {
					calling.Go(func() {
						ctx := budget.With(t.Context(), account.Reservation())
						got, err := caller.Call(ctx, 2, "large", nil)
						if err != nil || !bytes.Equal(got, want) {
							t.Errorf("got %d bytes: %v", len(got), err)
						}
					})
				}
				calling.Wait()
				took := time.Since(began)
				t.Logf("%d bytes in %v, with a queue of %v", path.Bytes, took, path.LongestWait)
				if took > c.took || path.LongestWait > c.longestWait || path.Bytes > total+20*c.callers {
					t.Errorf("want %d bytes in %v, with a queue of %v", total, c.took, c.longestWait)
				}
			})
		})
	}
}
