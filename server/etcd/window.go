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

// window holds budget memory for what gRPC may have buffered of a client's stream. gRPC takes up to
// streamWindow bytes, read or not, and does not tell how many it has. But it has none while the
// server waits for the next message, or once it has seen the stream's end. So a stream reserves its
// whole window at all other times, and an idle one reserves nothing.
//
// A call over HTTP/1 has a nil window, because there the kernel keeps what is not read.
type window struct{ reservation *budget.Reservation }

// open begins to reserve from memory, in place of an earlier account.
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

// reserveAgain reserves the window again. A stream that was admitted must continue when its
// keyspace's share is in use, or a client would lose its leases. So it waits out a shortage, which
// may be another keyspace's doing. If that lasts, it ends with a code after which clients resume.
func (w *window) reserveAgain(ctx context.Context) error {
	if w.reservation.Overdraw(streamWindow) == nil { // saves a timer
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
