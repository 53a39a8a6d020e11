package etcd

import "flotilla/internal/budget"

// window pays for what gRPC may have buffered of a client's stream. gRPC takes up to streamWindow bytes whether anybody reads them
// or not, and does not tell how many it has. But it has none while the server waits for the next message, or once it has seen the
// stream's end. So a stream pays for its whole window at all other times, and an idle one pays nothing.
//
// A call over JSON has a nil window, because there the kernel keeps what is not read.
type window struct{ hold *budget.Hold }

// open begins to pay from memory, in place of an earlier account.
func (w *window) open(memory *budget.Account) error {
	if w == nil {
		return nil
	}
	w.hold.Close()
	w.hold = memory.Hold()
	return w.hold.TryTake(streamWindow)
}

// drained stops paying while the server waits for a message.
func (w *window) drained() { w.hold.Shrink(0) }

// filling pays again. A stream that was admitted must go on when its keyspace's share is in use, or a client would lose its leases.
func (w *window) filling() error { return w.hold.Overdraw(streamWindow) }

func (w *window) close() { w.hold.Close() }
