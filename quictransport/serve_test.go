package quictransport

import (
	"context"
	"sync"
	"testing"
	"time"

	"flotilla/raft/wire"
)

// blockingStarter is a ForwardStarter that answers nothing until its caller cancels. It declines
// empty requests.
type blockingStarter struct{ *recorder }

func (blockingStarter) StartForward(_ wire.NodeID, request []byte, done func([]byte, error)) func(error) {
	if len(request) == 0 {
		return nil
	}
	var once sync.Once
	return func(cause error) { once.Do(func() { done(nil, cause) }) }
}

func TestStartedRequestsEnd(t *testing.T) {
	simulated(t, func(t *testing.T, w *testNetwork) {
		a, b := w.node(1, nil), &node{id: 2, addr: simAddr(2), rec: newRecorder()}
		b.Transport = boot(t, w.config(2, w.listen(2, b.addr)), blockingStarter{b.rec})
		connectAll(t, a, b)
		if reply, err := a.Forward(t.Context(), 2, []byte{}); err != nil || string(reply) != "echo " {
			t.Errorf("a declined request: %q, %v", reply, err)
		}

		for range 10 { // at every phase of the coarse clock
			const timeout = 30 * time.Millisecond
			ctx, cancel := context.WithTimeout(t.Context(), timeout)
			began := time.Now()
			_, err := a.Forward(ctx, 2, []byte("x"))
			if time.Since(began) != timeout {
				t.Errorf("ended after %v of %v: %v", time.Since(began), timeout, err)
			}
			cancel()
		}

		ends := func(how string, until context.Context, end func()) {
			failed := make(chan error, 1)
			go func() {
				_, err := a.ForwardUntil(t.Context(), until, nil, 2, []byte("x"))
				failed <- err
			}()
			time.Sleep(time.Second)
			before := b.Stats().ForwardsIn
			end()
			time.Sleep(3 * time.Second)
			if after := b.Stats().ForwardsIn; before != 1 || after != 0 {
				t.Fatalf("%s: %d served before and %d after", how, before, after)
			}
			if err := <-failed; wire.CodeOf(err) != wire.CodeUnknownOutcome {
				t.Errorf("%s: %v", how, err)
			}
		}
		until, cancel := context.WithCancel(t.Context())
		ends("cancelled", until, cancel)
		ends("without a deadline", t.Context(), func() { time.Sleep(maxAsyncForwardTime) })
		ends("disconnected", t.Context(), a.Kill)
	})
}
