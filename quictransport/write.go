package quictransport

import (
	"sync/atomic"

	"github.com/quic-go/quic-go"
)

// stallWatch detects that a lane, one of the QUIC streams to a peer, has stopped taking data. It
// needs no timer per write: the writer records when it begins each chunk of at most writeStep
// bytes, and the transport's ticker checks that time.
type stallWatch struct {
	since atomic.Int64 // clock at which the chunk in flight began; 0 when none is
}

// stuck reports whether a chunk is being written that began before the time limit. A clock is a
// coarse time, in nanoseconds since the transport was made.
func (w *stallWatch) stuck(limit clock) bool {
	since := clock(w.since.Load())
	return since != 0 && since < limit
}

// write writes b in chunks to the stream s, and records the start of each chunk in w. It reports
// whether QUIC has taken all of b.
func (c *conn) write(s *quic.SendStream, w *stallWatch, b []byte) bool {
	defer w.since.Store(0)
	for len(b) > 0 {
		w.since.Store(int64(c.t.now()))
		n, err := s.Write(b[:min(len(b), writeStep)])
		if err != nil {
			return false // the connection is ending; its context says why
		}
		b = b[n:]
	}
	// If the connection has lost packets lately, wake the goroutine that sends empty frames after
	// the data (see tail).
	c.tail.recordWrite()
	return true
}

// await waits for a signal and reports false when the connection ends first.
func (c *conn) await(wake <-chan struct{}) bool {
	select {
	case <-wake:
		return true
	case <-c.ctx.Done():
		return false
	}
}
