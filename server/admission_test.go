package server

import (
	"context"
	"errors"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"flotilla/client"
	"flotilla/raft/wire"
)

func TestIdleClientsAreEvictedAndBusyOnesAreNamed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l, b := defaultLimits(), newBackend(1)
		l.conns = 2
		var hang atomic.Bool
		b.fault = func(wire.NodeID, wire.GroupID) fault {
			if hang.Load() {
				return faultHang
			}
			return faultNone
		}
		c := newSimulatedCluster(t, b, 1, l)
		var clients []*client.Client
		for i := range 3 {
			clients = append(clients, must[*client.Client](t)(c.dialSimulated(t, i)))
		}

		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		var busy sync.WaitGroup
		defer busy.Wait()
		defer cancel()

		for i, cl := range clients {
			if _, err := cl.Put(ctx, key(i), nil); err != nil {
				t.Fatalf("client %d did not come back: %v", i, err)
			}
		}

		hang.Store(true)
		for _, cl := range clients {
			busy.Go(func() { _, _ = cl.Put(ctx, key(0), nil) })
		}

		time.Sleep(2 * idleAfter)
		_, err := c.dialSimulated(t, 3)
		e, ok := errors.AsType[*client.Error](err)
		if !ok || e.Code != "overloaded" || !strings.Contains(e.Message, "all 2 client connections") {
			t.Errorf("with all connections busy: %v", err)
		}
	})
}
