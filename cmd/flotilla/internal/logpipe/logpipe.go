// Package logpipe keeps a process running while nobody reads its output.
//
// A write to a full pipe, a paused terminal or a hung disk blocks, and with it every goroutine that
// logs. So a Writer puts each line into a queue, and a goroutine (drain) writes it out. As long as
// the reader of the output keeps up, Write waits a moment until its line is out. Otherwise Write
// returns immediately. When the queue is full, lines are dropped and counted.
package logpipe

import (
	"bytes"
	"io"
	"sync"
	"time"
)

const (
	// maxQueued bounds the bytes in the queue. It is about 5,000 lines.
	maxQueued = 1 << 20
	// writeTimeout is how long Write waits for its line to be written. As long as the reader keeps
	// up, a crash therefore loses no line that was logged.
	writeTimeout = 5 * time.Millisecond
	// stalledAfter is how long one line may take before the reader counts as stalled.
	stalledAfter = 5 * time.Second
	// flushTimeout is how long Flush waits.
	flushTimeout = time.Second
)

// Writer passes each Write on whole and in order, or drops it whole. Its methods are safe for
// concurrent use. It has a goroutine only while lines wait.
type Writer struct {
	to            io.Writer
	reportDropped func(lines int)

	mu    sync.Mutex
	queue [][]byte
	// queuedBytes is the number of bytes in queue.
	queuedBytes int
	// dropped counts the lines that were dropped and have not been reported yet.
	dropped int
	// drained is closed when the drain goroutine ends, and is nil while none runs. lineStarted is
	// when that goroutine began to write its current line.
	drained     chan struct{}
	lineStarted time.Time
	// slow is set after a Write has timed out. Writes then do not wait, until a line has been
	// written quickly again.
	slow bool
}

// New returns a Writer that writes its lines to the destination to. If lines were dropped, it calls
// reportDropped with their number once the reader has caught up. reportDropped may be nil, and may
// write to the Writer.
func New(to io.Writer, reportDropped func(lines int)) *Writer {
	return &Writer{to: to, reportDropped: reportDropped}
}

// Write implements io.Writer. It never fails, and takes a few milliseconds at most.
func (w *Writer) Write(line []byte) (int, error) {
	if drained := w.add(line); !wait(drained, writeTimeout) {
		w.mu.Lock()
		defer w.mu.Unlock()
		w.slow = true
	}
	return len(line), nil
}

// add queues or drops a line. It returns a channel that is closed when the queue is empty again, or
// nil if the caller must not wait. Only a line that finds the queue idle is waited for, since a
// backlog means that the reader is not keeping up.
func (w *Writer) add(line []byte) <-chan struct{} {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.queuedBytes >= maxQueued {
		w.dropped++
		return nil
	}

	w.queue = append(w.queue, bytes.Clone(line))
	w.queuedBytes += len(line)
	if w.drained != nil {
		return nil
	}

	w.drained, w.lineStarted = make(chan struct{}), time.Now()
	go w.drain()
	if w.slow {
		return nil
	}
	return w.drained
}

// drain writes the queued lines, and then reports any dropped ones. It ends when nothing is left.
func (w *Writer) drain() {
	for {
		work, ok := w.next()
		if !ok {
			return
		}
		if work.dropped == 0 {
			_, _ = w.to.Write(work.line) // There is nowhere to report that the log fails.
		} else if w.reportDropped != nil {
			w.reportDropped(work.dropped)
		}
	}
}

// drainWork is one step of drain: either a line to write, or a number of dropped lines to report.
type drainWork struct {
	line    []byte
	dropped int
}

// next returns the next line or, when the queue is empty, the number of dropped lines. If there is
// neither, ok is false, and the drain goroutine must end.
func (w *Writer) next() (work drainWork, ok bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	switch {
	case len(w.queue) > 0:
		work.line = w.queue[0]
		w.queue[0] = nil
		w.queue = w.queue[1:]
		w.queuedBytes -= len(work.line)
	case w.dropped > 0:
		work.dropped = w.dropped
		w.dropped = 0
	default:
		close(w.drained)
		w.drained = nil
		w.queue = nil
		// The time that the last line took decides whether the next Write waits.
		w.slow = time.Since(w.lineStarted) >= writeTimeout
		return drainWork{}, false
	}
	w.lineStarted = time.Now()
	return work, true
}

// Stalled reports whether the reader has taken nothing for five seconds, or is so slow that lines
// are being dropped.
func (w *Writer) Stalled() bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.dropped > 0 || (w.drained != nil && time.Since(w.lineStarted) >= stalledAfter)
}

// Flush waits until the queue is empty, for a second at most.
func (w *Writer) Flush() {
	w.mu.Lock()
	drained := w.drained
	w.mu.Unlock()
	wait(drained, flushTimeout)
}

// wait reports whether drained is nil, or is closed within timeout.
func wait(drained <-chan struct{}, timeout time.Duration) bool {
	if drained == nil {
		return true
	}
	select {
	case <-drained:
		return true
	case <-time.After(timeout):
		return false
	}
}
