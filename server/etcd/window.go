package etcd

import (
	"context"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"flotilla/internal/util/budget"
)

// windowTimeout is how long a stream that the server has accepted waits for the memory of its
// window.
const windowTimeout = 5 * time.Second

// window accounts for the memory of a client stream's flow-control window, that is, for the bytes
// that gRPC has received and the server has not read yet. It reserves them in the node's memory
// budget.
//
// gRPC buffers up to streamWindow such bytes, and does not tell how many it has. But it has none
// while the server waits for the next message, or after the end of the stream. So a stream reserves
// its whole window at all other times, and an idle stream reserves nothing.
//
// A call over HTTP/1 has a nil window, because there the kernel keeps what is not read.
type window struct{ reservation *budget.Reservation }

// open reserves the window in the given account, or fails at once if the account has no free
// memory. It first releases any reservation that w has in an earlier account.
func (w *window) open(memory *budget.Account) error {
	if w == nil {
		return nil
	}
	w.reservation.Close()
	w.reservation = memory.ReservationFor(budget.Call)
	return w.reservation.TryTake(streamWindow)
}

// drained releases the reservation while the server waits for a message.
func (w *window) drained() { w.reservation.Shrink(0) }

// reserveAgain reserves the window again when a message arrives. A stream that the server has
// accepted must continue even if its keyspace has used up its share of the budget, or a client
// would lose its leases. So reserveAgain may take a little more than that share (overdraw it). If
// even that fails, it waits for memory, because another keyspace may have caused the shortage.
// After windowTimeout it fails with Unavailable, a code after which clients resume their streams.
func (w *window) reserveAgain(ctx context.Context) error {
	// Try without waiting first, which saves creating a timer.
	if w.reservation.Overdraw(streamWindow) == nil {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, windowTimeout)
	defer cancel()
	if err := w.reservation.TakeOrOverdraw(ctx, streamWindow); err != nil {
		return status.Error(codes.Unavailable, "flotilla: "+err.Error())
	}
	return nil
}

func (w *window) close() { w.reservation.Close() }
