package etcd

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"flotilla/internal/util/budget"
	"flotilla/server/keyspaces"
)

// unreadTransport is a client that reads a message only when the test calls released.
type unreadTransport struct {
	transport
	released func()
}

func (t *unreadTransport) send(_ encoded, released func()) error {
	t.released = released
	return nil
}

func TestSlowReaderIsDisconnectedOnlyIfItStarvesOthers(t *testing.T) {
	const size = 1 << 20
	for _, c := range []struct {
		name         string
		read         bool
		otherWaits   time.Duration // from then on
		disconnectAt time.Duration
	}{
		{name: "another keyspace waits", otherWaits: time.Second, disconnectAt: slowReaderTimeout},
		{name: "another waits much later", otherWaits: 10*time.Minute + time.Millisecond, disconnectAt: 10*time.Minute + time.Second},
		{name: "the client has read", read: true, otherWaits: time.Second, disconnectAt: time.Hour},
	} {
		synctest.Test(t, func(t *testing.T) {
			all, began, client := budget.New(4*size), time.Now(), new(unreadTransport)
			ctx, disconnect := context.WithTimeout(t.Context(), time.Hour)
			defer disconnect()
			call := &call{
				conn:      &conn{ctx: ctx, disconnect: disconnect},
				transport: client,
				keyspace:  &keyspace{tenant: &keyspaces.Tenant{Memory: all.Account()}},
			}
			// so that it holds more than the other in any case
			call.keyspace.tenant.Memory.Reservation().Count(size)
			response := call.keyspace.tenant.Memory.Reservation()
			response.Count(size)
			must(t, call.sendReserved(encoded{make([]byte, size)}, response, func() {}))
			if c.read {
				client.released()
			}

			time.Sleep(c.otherWaits)
			other := all.Account()
			if other.Reservation().Take(ctx, other.MaxReservation()) == nil || time.Since(began) != c.disconnectAt {
				t.Errorf("%s: the connection ended after %v, want %v", c.name, time.Since(began), c.disconnectAt)
			}
		})
	}
}
