package server

import (
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"flotilla/client"
	"flotilla/raft/wire"
)

// TestSilentLeaderIsLeft: if a leader is silent (killed, stopped, cut off) or cannot answer, the
// client moves to the next one as soon as another node knows it. It does not wait for QUIC's
// timeout, and each write is still applied once.
func TestSilentLeaderIsLeft(t *testing.T) {
	for name, silent := range map[string]bool{"silent": true, "hanging": false} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				if took := failOver(t, silent); took > 1200*time.Millisecond {
					t.Errorf("writes took %v of fake time, with a new leader after 400 ms", took)
				}
			})
		})
	}
}

// failOver loses a leader, names another after 400 ms, and returns how long the writes in
// progress took.
func failOver(t *testing.T, silent bool) time.Duration {
	b := newBackend(1)
	b.strict = true
	var hang atomic.Uint64 // the node that does not answer
	b.fault = func(node wire.NodeID, _ wire.GroupID) fault {
		if uint64(node) == hang.Load() {
			return faultHang
		}
		return faultNone
	}
	c := newSimulatedCluster(t, b, 3, defaultLimits())
	lead := func(n wire.NodeID) {
		b.mu.Lock()
		defer b.mu.Unlock()
		b.mu.leaders[1] = n
	}
	cl := must[*client.Client](t)(c.dialSimulated(t, 0))
	var writes atomic.Int64
	const callers = 8
	for range 3 {
		for i := range callers { // the leader is known and connected
			_, err := cl.Put(t.Context(), key(i), nil)
			check(t, err)
			writes.Add(1)
		}
	}

	if silent {
		c.sim.Cut(simulatedClient(0), c.nodes[0].addr)
	} else {
		hang.Store(1)
	}

	elected := make(chan struct{})
	time.AfterFunc(400*time.Millisecond, func() {
		lead(2)
		close(elected)
	})
	var wg sync.WaitGroup
	for i := range callers {
		wg.Go(func() {
			if _, err := cl.Put(t.Context(), key(i), nil); err != nil {
				t.Errorf("put: %v", err)
			}
			writes.Add(1)
			<-elected
		})
	}

	begin := time.Now()
	wg.Wait()
	took := time.Since(begin)
	if _, err := cl.Get(t.Context(), key(1)); err != nil {
		t.Error(err)
	}
	if applied := int64(b.stats(t, 1).Revision); applied != writes.Load() {
		t.Errorf("%d writes were applied %d times", writes.Load(), applied)
	}
	return took
}
