package etcd

import (
	"context"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"flotilla/internal/util/budget"
)

// windowTimeout is how long an admitted stream waits for the memory of its window.
const windowTimeout = 5 * time.Second

// window reserves memory in the budget for what gRPC may have buffered of a client's stream.
//
// gRPC buffers up to streamWindow bytes that the server has not read, and does not tell how many it
// has. But it has none while the server waits for the next message, or after the end of the stream.
// So a stream reserves its whole window at all other times, and an idle stream reserves nothing.
//
// A call over HTTP/1 has a nil window, because there the kernel keeps what is not read.
type window struct{ reservation *budget.Reservation }

// open reserves the window in the account memory, and releases any reservation in an earlier
// account.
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

// reserveAgain reserves the window again when a message arrives. An admitted stream must continue
// even if its keyspace's share is used up, or a client would lose its leases. So reserveAgain may
// overdraw the share, and waits out a shortage, which may be another keyspace's doing. After
// windowTimeout it fails with a code after which clients resume.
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
