package protocol

import (
	"context"
	"errors"
	"io"
	"slices"
	"sync"
	"time"

	"flotilla/internal/util/syncutil"
)

// Errors from adding a frame to a Writer.
var (
	// ErrBacklog says that too many bytes wait to be written: the other side does not read. Nothing
	// was added.
	ErrBacklog = errors.New("too many bytes wait to be written")
	// ErrWriterClosed says that the Writer has ended. Nothing was added.
	ErrWriterClosed = errors.New("writer closed")
)

// Stream is the sending side that a Writer owns; *quic.Stream is one.
type Stream interface {
	io.Writer
	SetWriteDeadline(t time.Time) error
}

// Writer collects frames from many goroutines and writes them in batches. Adding never blocks: a
// frame is appended to the buffer pending. One goroutine calls Run, which takes that whole buffer
// as a batch and writes it, while new frames go to a second buffer. The two buffers then swap
// roles. The backlog is the bytes in both.
type Writer struct {
	limit   int
	timeout time.Duration
	// wake has an element while Run may have something to do.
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

// NewWriter returns a Writer that accepts frames until limitBytes are waiting. It ends if one write
// takes longer than timeout.
func NewWriter(limitBytes int, timeout time.Duration) *Writer {
	return &Writer{limit: limitBytes, timeout: timeout, wake: make(chan struct{}, 1)}
}

// Request adds a frame with q. The slices of q are not kept.
func (w *Writer) Request(q *Request) error {
	return w.add(func(dst []byte) []byte { return AppendRequest(dst, q) })
}

// Reply adds a frame with p. The slices of p are not kept.
func (w *Writer) Reply(p *Reply) error {
	return w.add(func(dst []byte) []byte { return AppendReply(dst, p) })
}

func (w *Writer) add(body func(dst []byte) []byte) error {
	defer syncutil.Notify(w.wake) // after the unlock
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

// Backlog returns the number of bytes not yet taken over by the stream.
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

// notify wakes the goroutines in Below; w.mu is held.
func (w *Writer) notify() {
	if w.mu.progressed != nil {
		close(w.mu.progressed)
		w.mu.progressed = nil
	}
}

// Run writes to s what is added, until Close or the first error of s, which it returns. After it
// nothing can be added.
func (w *Writer) Run(s Stream) error {
	for range w.wake {
		batch, closed := w.take()
		for chunk := range slices.Chunk(batch, writeStep) {
			err := s.SetWriteDeadline(time.Now().Add(w.timeout))
			if err == nil {
				_, err = s.Write(chunk)
			}
			if err != nil {
				w.Close()
				return err
			}
		}
		w.finishBatch(batch)
		if closed {
			return nil
		}
	}
	return nil
}

// take returns everything pending, and whether the Writer is closed and nothing can follow.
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

// Close lets Run write what has been added and end. It is idempotent.
func (w *Writer) Close() {
	w.mu.Lock()
	w.mu.closed = true
	w.notify()
	w.mu.Unlock()
	syncutil.Notify(w.wake)
}
