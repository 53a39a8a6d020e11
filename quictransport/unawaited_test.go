package quictransport

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"flotilla/raft/wire"
)

// forwardAnswered forwards a request to node 2 for a caller that has the result already.
func forwardAnswered(ctx context.Context, from *node, request []byte) ([]byte, error) {
	answered := make(chan struct{}, 1)
	answered <- struct{}{}
	return from.ForwardUntil(ctx, context.Background(), answered, 2, request)
}

// holdRequests makes n keep each request until release is closed.
func holdRequests(n *node) (release chan struct{}) {
	release = make(chan struct{})
	n.rec.setServe(func(ctx context.Context, _ wire.NodeID, request []byte) ([]byte, error) {
		select {
		case <-release:
			return request, nil
		case <-ctx.Done():
			return nil, ctx.Err()
		}
	})
	return release
}

// Callers leave with an early answer up to a limit, and then wait for their replies. The peer,
// which is slow, refuses none of their requests.
func TestEarlyAnswersCauseNoRefusal(t *testing.T) {
	// The reserve for small requests takes the room of one more.
	const requests, size = 31, 2 * maxAlwaysSmall
	limits := map[string]Limits{"count": {Forwards: requests}, "bytes": {ForwardBytes: (requests + 1) * size}}
	for name, limit := range limits {
		t.Run(name, func(t *testing.T) {
			simulated(t, func(t *testing.T, w *testNetwork) {
				configure := func(c *Config) {
					c.Limits.Forwards, c.Limits.ForwardBytes = limit.Forwards, limit.ForwardBytes
				}
				a, b := w.node(1, configure), w.node(2, configure)
				connectAll(t, a, b)
				for range 2 { // the replies of the first round must give all room back
					release := holdRequests(b)
					for range requests {
						if _, err := forwardAnswered(t.Context(), a, make([]byte, size)); err != wire.ErrAnswered {
							t.Fatalf("a caller with an early answer got %v", err)
						}
					}

					outcomes := make(chan error, requests)
					for range requests {
						go func() {
							_, err := forwardAnswered(t.Context(), a, make([]byte, size))
							outcomes <- err
						}()
					}
					time.Sleep(time.Second)
					synctest.Wait()
					if len(outcomes) > 0 {
						t.Fatalf("a caller beyond the limit did not wait for the reply: %v", <-outcomes)
					}

					close(release)
					for range requests {
						if err := <-outcomes; err != nil {
							t.Fatal(err)
						}
					}
					time.Sleep(time.Second)
				}
			})
		})
	}
}

// A reply that never comes does not take the room of later early answers for good.
func TestUnawaitedCallsExpire(t *testing.T) {
	simulated(t, func(t *testing.T, w *testNetwork) {
		a, b := w.node(1, func(c *Config) { c.Limits.Forwards = 1 }), w.node(2, nil)
		connectAll(t, a, b)
		holdRequests(b)
		for range 2 {
			ctx, cancel := context.WithCancel(t.Context())
			limit := time.AfterFunc(time.Second, cancel) // a deadline would travel to the peer
			_, err := forwardAnswered(ctx, a, nil)
			limit.Stop()
			cancel()
			if err != wire.ErrAnswered {
				t.Fatalf("a caller with an early answer got %v", err)
			}
			time.Sleep(2*maxAsyncForwardTime + time.Second)
		}
	})
}

// The peer may keep a large result until its caller fetches it. A caller that has left never does.
func TestUnreadReplyIsReleased(t *testing.T) {
	simulated(t, func(t *testing.T, w *testNetwork) {
		released := make(chan string, 2)
		unread := func(_ wire.NodeID, reply []byte) func(context.Context) {
			return func(context.Context) { released <- string(reply) }
		}
		a, b := w.node(1, func(c *Config) { c.Unread = unread }), w.node(2, nil)
		connectAll(t, a, b)
		close(holdRequests(b))
		if _, err := a.Forward(t.Context(), 2, []byte("read")); err != nil {
			t.Fatal(err)
		}
		if _, err := forwardAnswered(t.Context(), a, []byte("unread")); err != wire.ErrAnswered {
			t.Fatal(err)
		}
		time.Sleep(time.Second)
		synctest.Wait()
		if len(released) != 1 || <-released != "unread" {
			t.Error("want the unread reply released, and no other")
		}
	})
}
