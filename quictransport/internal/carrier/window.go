package carrier

import (
	"net"
	"sync/atomic"

	"flotilla/internal/util/syncutil"
)

// QUIC's flow control bounds each carrier, but not their sum. While the receiver waits for one
// chunk, the other carriers could fill its memory, and bring more forwards than the sender keeps
// for a new epoch (framing.Ring). So a lane may be only a window ahead of its receipts.
const (
	// windowBytes is what QUIC allows a lane without carriers, at most.
	windowBytes = 4 << 20
	// windowFrames holds for forwards. It is more than their lane writes in a round trip, and less
	// than it keeps.
	windowFrames = 192

	// ReceiptBytes and ReceiptFrames say after how much a receiver sends an early receipt. With the
	// regular ones alone, a lane would carry only one window in a second.
	ReceiptBytes  = windowBytes / 8
	ReceiptFrames = windowFrames / 8
)

// window makes a lane's writer wait for receipts.
//
// Invariant: the writer waits only for bytes that it has sent. Receipts also count a part of a
// frame, and are repeated, so each wait ends if the peer reads.
type window struct {
	// confirmed is the count of the latest receipt, which signals moved.
	confirmed atomic.Uint64
	moved     chan struct{}
	done      <-chan struct{}

	// The remaining fields belong to the writer. frameEnds has the lane's count of bytes at the end
	// of each of the latest frames, and oldest is the index of the earliest.
	frameEnds [windowFrames]uint64
	oldest    int
}

func (w *window) confirm(bytes uint64) {
	w.confirmed.Store(bytes)
	syncutil.Notify(w.moved)
}

// admitFrame waits until one more frame fits, and records its end.
func (w *window) admitFrame(end uint64) error {
	if err := w.awaitReceipt(w.frameEnds[w.oldest]); err != nil {
		return err
	}
	w.frameEnds[w.oldest] = end
	w.oldest = (w.oldest + 1) % windowFrames
	return nil
}

// admitChunk waits until the chunk with that end fits.
func (w *window) admitChunk(end uint64) error {
	if end <= windowBytes {
		return nil
	}
	return w.awaitReceipt(end - windowBytes)
}

// awaitReceipt waits until the peer has read that many bytes, or the connection has ended.
func (w *window) awaitReceipt(bytes uint64) error {
	for w.confirmed.Load() < bytes {
		select {
		case <-w.moved:
		case <-w.done:
			return net.ErrClosed
		}
	}
	return nil
}
