package protocol

import (
	"context"
	"errors"
	"io"
	"sync"
	"time"

	"flotilla/internal/util/byteio"
	"flotilla/internal/util/syncutil"
)

// These are the errors of adding a frame to a Writer.
var (
	// ErrBacklog says that too many bytes wait to be written, because the other side does not read
	// them fast enough. The frame was not added.
	ErrBacklog = errors.New("too much data is waiting to be written")
	// ErrWriterClosed says that the Writer has been closed. The frame was not added.
	ErrWriterClosed = errors.New("writer closed")
)

// Stream is the destination of a Writer. *quic.Stream implements it.
type Stream interface {
	io.Writer
	SetWriteDeadline(t time.Time) error
}

// Writer collects frames, which are encoded requests or replies, from many goroutines and writes
// them to a stream in batches. Adding a frame never blocks: the frame is appended to the buffer
// pending. One goroutine calls Run, which takes that whole buffer as a batch and writes it.
// Meanwhile new frames go to a second buffer. When the batch is written, its buffer is kept in
// reusable, and the two swap roles for the next batch.
//
// The backlog is the number of bytes in both buffers. Once it has reached limit, new frames are
// refused.
type Writer struct {
	limit   int
	timeout time.Duration
	// wake signals Run that a frame was added or the Writer was closed.
	wake chan struct{}
	mu   struct {
		sync.Mutex
		pending  []byte
		reusable []byte
		// writing is the size of the batch being written. It counts as backlog until the whole
		// batch is out.
		writing int
		closed  bool
		// progressed is closed when a batch has been written or the Writer closes. It is nil while
		// no goroutine waits in Below.
		progressed chan struct{}
	}
}

// NewWriter returns a Writer that accepts frames until limitBytes are waiting. It ends if the
// stream takes nothing for the duration timeout.
func NewWriter(limitBytes int, timeout time.Duration) *Writer {
	return &Writer{limit: limitBytes, timeout: timeout, wake: make(chan struct{}, 1)}
}

// Request adds a frame with q. It keeps no reference to the slices of q.
func (w *Writer) Request(q *Request) error {
	return w.add(func(dst []byte) []byte { return AppendRequest(dst, q) })
}

// Reply adds a frame with p. It keeps no reference to the slices of p.
func (w *Writer) Reply(p *Reply) error {
	return w.add(func(dst []byte) []byte { return AppendReply(dst, p) })
}

// add adds one frame, whose content the function body appends.
func (w *Writer) add(body func(dst []byte) []byte) error {
	defer syncutil.Notify(w.wake) // deferred first, so that it runs after the unlock
	w.mu.Lock()
	defer w.mu.Unlock()
	switch {
	case w.mu.closed:
		return ErrWriterClosed
	case len(w.mu.pending)+w.mu.writing >= w.limit:
		return ErrBacklog
	}
	w.mu.pending = AppendFrame(w.mu.pending, body)
	return nil
}

// Backlog returns the number of bytes that have been added but not yet written to the stream.
func (w *Writer) Backlog() int {
	w.mu.Lock()
	defer w.mu.Unlock()
	return len(w.mu.pending) + w.mu.writing
}

// Below waits until the backlog is less than bytes, so that a bulk sender can bound its memory. It
// fails with ErrWriterClosed or the cause of ctx.
func (w *Writer) Below(ctx context.Context, bytes int) error {
	for {
		w.mu.Lock()
		if w.mu.closed {
			w.mu.Unlock()
			return ErrWriterClosed
		}
		if len(w.mu.pending)+w.mu.writing < bytes {
			w.mu.Unlock()
			return nil
		}
		if w.mu.progressed == nil {
			w.mu.progressed = make(chan struct{})
		}

		progressed := w.mu.progressed
		w.mu.Unlock()
		select {
		case <-progressed:
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
}

// notify wakes the goroutines that wait in Below. The caller holds w.mu.
func (w *Writer) notify() {
	if w.mu.progressed != nil {
		close(w.mu.progressed)
		w.mu.progressed = nil
	}
}

// Run writes the added frames to s. It returns nil after Close, once all frames are written. If s
// fails, Run closes the Writer and returns the error.
func (w *Writer) Run(s Stream) error {
	for range w.wake {
		batch, closed := w.take()
		if err := byteio.WritePatiently(s, batch, w.timeout); err != nil {
			w.Close()
			return err
		}
		w.finishBatch(batch)
		if closed {
			return nil
		}
	}
	return nil
}

// take removes all pending frames and returns them as a batch. It also reports whether the Writer
// is closed, in which case this batch is the last.
func (w *Writer) take() (batch []byte, closed bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	batch = w.mu.pending
	w.mu.pending, w.mu.reusable = w.mu.reusable[:0], nil
	w.mu.writing = len(batch)
	return batch, w.mu.closed
}

// finishBatch marks batch as written and keeps its buffer for reuse.
func (w *Writer) finishBatch(batch []byte) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.mu.writing = 0
	w.notify()
	if cap(batch) <= maxReusedBytes {
		w.mu.reusable = batch[:0]
	}
}

// Close makes the Writer refuse further frames. Run still writes those that have been added, and
// then returns. Close may be called more than once.
func (w *Writer) Close() {
	w.mu.Lock()
	w.mu.closed = true
	w.notify()
	w.mu.Unlock()
	syncutil.Notify(w.wake)
}
